import { fileURLToPath } from 'node:url';

/** The bundle of mesh-worker.ts, see build/programs.ts. */
export const MESH_WORKER = fileURLToPath(new URL('../programs/mesh-worker/main.js', import.meta.url));
