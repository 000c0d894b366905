/**
 * `ops/build/embedded.ts` bundles this function of @exodus/bytes into dist/. So the SDK needs no further package, and
 * a page can load it without a bundler. It is the algorithm "decode" of the WHATWG Encoding Standard.
 */
export declare function legacyHookDecode(input: Uint8Array): string;
