/**
 * The parsed files of schemas/, keyed by name without `.avsc`. The build (ops/build/embedded.ts) generates this
 * module, because a bundled program has no schema files next to it.
 */
export declare const SCHEMAS: Readonly<Record<string, unknown>>;
