/** Loads the WebAssembly module of checksum.wat. */
import { CHECKSUM_WASM } from './checksum-wasm.js';
import { fromBase64 } from './text.js';

export interface ChecksumModule {
  /** All of its memory. */
  readonly bytes: Uint8Array;
  /** Checks a frame and the next ones with the same topic and sender. Returns the end of the intact frames. */
  check(start: number, total: number, end: number, seed: number): number;
  /** Like `sealFrames`, in the module's memory. */
  seal(start: number, end: number): void;
  /** Takes and returns the inverted CRC. */
  crc(start: number, end: number, register: number): number;
}

let loaded: ChecksumModule | null | undefined;

/** Null where WebAssembly or its SIMD is missing, for example under a page's content security policy. */
export function checksumModule(table: Int32Array): ChecksumModule | null {
  if (loaded === undefined) loaded = load(table);
  return loaded;
}

function load(table: Int32Array): ChecksumModule | null {
  try {
    const code = new WebAssembly.Module(fromBase64(CHECKSUM_WASM) as Uint8Array<ArrayBuffer>);
    const { memory, ...functions } = new WebAssembly.Instance(code).exports;
    const { buffer } = memory as WebAssembly.Memory;
    new Int32Array(buffer).set(table);
    return { ...functions, bytes: new Uint8Array(buffer) } as ChecksumModule;
  } catch {
    return null;
  }
}
