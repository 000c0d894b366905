/** `npm run build`. Node runs this folder from its sources, so its files import each other as `.ts`. */
import { unlessCurrent } from './stamp.ts';

// The tools take longer to load than the check of the stamp takes.
await unlessCurrent(async () => (await import('./steps.ts')).build());
