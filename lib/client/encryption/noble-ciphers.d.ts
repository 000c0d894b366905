/** `ops/build/embedded.ts` bundles these parts of @noble/ciphers and @noble/hashes into dist/. */
export declare function gcm(
  key: Uint8Array,
  nonce: Uint8Array,
  associated: Uint8Array,
): { encrypt(plain: Uint8Array): Uint8Array; decrypt(sealed: Uint8Array): Uint8Array };
export declare function hmac(hash: typeof sha256, key: Uint8Array, data: Uint8Array): Uint8Array;
export declare function sha256(data: Uint8Array): Uint8Array;
