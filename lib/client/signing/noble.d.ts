/**
 * `ops/build/embedded.ts` bundles this part of @noble/curves into dist/. So the SDK needs no further package, and
 * a page can load it without a bundler.
 */
export declare const ed25519: {
  sign(data: Uint8Array, privateKey: Uint8Array): Uint8Array;
  verify(
    signature: Uint8Array,
    data: Uint8Array,
    publicKey: Uint8Array,
    options: { zip215: boolean },
  ): boolean;
};
