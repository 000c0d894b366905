import { fileURLToPath } from 'node:url';

/** The bundle of first-shard.ts, which has the mesh worker, see build/programs.ts. */
export const MESH_WORKER = fileURLToPath(new URL('../programs/first-shard/main.js', import.meta.url));
