/** Finds values that are valid, but do not mean what they seem to. Such a value could delete or misplace data. */
import type { ConfigKey } from './keys.js';

/** Many countries write ten thousand as 10.000. */
export const DOT_BETWEEN_THOUSANDS = /^[1-9]\d{0,2}(?:\.\d{3})+(?![\d.])/;
export const THOUSANDS_MISREAD =
  'has a dot before three digits, which would be read as a decimal point; write a whole number without dots';

/** Why a value that a person has written is refused, or null. A program passes ages as milliseconds. */
export function misreadingOf(
  { name, kind }: ConfigKey,
  value: unknown,
  isFromProgram = false,
): string | null {
  const text = String(value);
  if (kind.placeholder === 'path' && /^[~$]/.test(text))
    return `begins with "${text[0]}", which only a shell replaces; write the whole path`;
  if (!['number', 'size', 'duration'].includes(kind.placeholder)) return null;
  if (DOT_BETWEEN_THOUSANDS.test(text)) return THOUSANDS_MISREAD;
  if (name.endsWith('Age') && !isFromProgram && /^[\d. ]+$/.test(text))
    return 'needs a unit, as in 90s, 12h or 30d, because older data is deleted';
  return null;
}
