/**
 * The id of a task whose asker has chosen none. Nobody submits such an id again once the result is read, so a full node
 * may then forget the task. Browsers load this file, so it must not import from Node.
 */
import { toHex } from './text.js';

const PREFIX = 'auto-';
const DIGITS = 16;
const GENERATED = new RegExp(`^${PREFIX}[0-9a-f]{${DIGITS}}`);

/** `isGeneratedId` as a pattern for SQLite's GLOB. */
export const GENERATED_ID_GLOB = `${PREFIX}${'[0-9a-f]'.repeat(DIGITS)}*`;

/** `unique` begins with at least 16 hexadecimal digits. */
export function generatedId(unique = toHex(crypto.getRandomValues(new Uint8Array(12)))): string {
  return PREFIX + unique;
}

export function isGeneratedId(id: string): boolean {
  return GENERATED.test(id);
}
