/**
 * The parsed files of schemas/, by name without `.avsc`. The build writes this module (ops/build-sdk.js), because a
 * bundled program has no such files beside it.
 */
export declare const SCHEMAS: Readonly<Record<string, unknown>>;
