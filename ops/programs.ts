import { fileURLToPath } from 'node:url';

/** The bundle of first-shard.ts, which has the mesh engine, see build/programs.ts. */
export const FIRST_SHARD = fileURLToPath(new URL('../programs/first-shard/main.js', import.meta.url));
