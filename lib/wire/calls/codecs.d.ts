/**
 * ops/build/codecs.ts writes this module from tasks.ts and layouts.ts. A loop over the rows would look up each field by
 * its name, which is several times slower, and a page may forbid code that is made at run time.
 */
import type { Writable } from '../fields.js';
import type { Packer, Unpacker } from '../packing.js';
import type { AskCall, EventCall, ReadCall } from './tasks.js';

export declare function packAsk(out: Packer, call: AskCall): void;
export declare function packRead(out: Packer, call: ReadCall): void;
export declare function packStep(out: Packer, call: EventCall): void;

export declare function unpackAsk(from: Unpacker): AskCall;
export declare function unpackRead(from: Unpacker): ReadCall;
export declare function unpackStep(from: Unpacker): EventCall;

/** Each field but `call` is undefined. So parsed calls have the same hidden class as unpacked ones. */
export declare function blankAsk(): Writable<AskCall>;
export declare function blankRead(): Writable<ReadCall>;
export declare function blankStep(): Writable<EventCall>;
