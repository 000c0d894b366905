/**
 * Writes measured figures and users' text for people. The command line and the dashboard share
 * these functions, so the file needs nothing of Node. Settings need exact values, and use `lib/config/units.ts`.
 */
import { formatCount as exactly } from '../config/units.js';

export { exactly };

/** A figure that is null or undefined was not measured. It is shown as `-`. */
type Figure = number | null | undefined;

const BYTE_UNITS = [' B', ' KiB', ' MiB', ' GiB', ' TiB'];
const COUNT_UNITS = ['', 'k', 'M', 'G', 'T'];
/** From here on, a value rounds to four digits. */
const TOO_LONG = 999.5;

function isKnown(figure: Figure): figure is number {
  return Number.isFinite(figure);
}

/** Keeps trailing zeros, so that a changing figure keeps its width. */
function threeDigits(value: number): string {
  return value.toFixed(value < 9.995 ? 2 : value < 99.95 ? 1 : 0);
}

function scaled(amount: number, step: number, units: readonly string[]): string {
  let value = amount;
  let unit = 0;
  for (; value >= TOO_LONG && unit < units.length - 1; unit++) value /= step;
  return `${unit === 0 ? Math.round(value) : threeDigits(value)}${units[unit]}`;
}

/** `512 B`, `1.50 KiB`, `120 MiB` */
export function showBytes(bytes: Figure): string {
  return isKnown(bytes) ? scaled(bytes, 1024, BYTE_UNITS) : '-';
}

/** `7`, `999`, `12.3k`, `4.00M` */
export function showCount(count: Figure): string {
  return isKnown(count) ? scaled(count, 1000, COUNT_UNITS) : '-';
}

/** `0/s`, `0.25/s`, `42/s`, `12.3k/s`. A rate above zero never reads as zero. */
export function showRate(perSecond: Figure): string {
  if (!isKnown(perSecond)) return '-';
  if (perSecond > 0 && perSecond < 10) return `${Number(Math.max(perSecond, 0.01).toFixed(2))}/s`;
  return `${showCount(perSecond)}/s`;
}

/** `1.50 MiB/s` */
export function showByteRate(bytesPerSecond: Figure): string {
  return isKnown(bytesPerSecond) ? `${showBytes(bytesPerSecond)}/s` : '-';
}

/** `0.25 ms`, `120 ms`, `4.5 s`, `3 min`, `5 h`, `2 d`. It serves both latencies and ages. */
export function showDuration(milliseconds: Figure): string {
  if (!isKnown(milliseconds)) return '-';
  if (milliseconds < TOO_LONG) return `${milliseconds.toFixed(milliseconds < 9.995 ? 2 : 0)} ms`;
  const seconds = milliseconds / 1000;
  if (seconds < 119.5) return `${seconds.toFixed(seconds < 9.95 ? 1 : 0)} s`;
  const minutes = Math.round(seconds / 60);
  if (minutes < 120) return `${minutes} min`;
  const hours = Math.round(minutes / 60);
  return hours < 48 ? `${hours} h` : `${Math.round(hours / 24)} d`;
}

/** Takes a fraction, where 1 is `100 %`. Rounding never hides a rare failure behind 0 % or 100 %. */
export function showPercent(fraction: Figure): string {
  if (!isKnown(fraction)) return '-';
  if (fraction > 0 && fraction < 0.001) return '<0.1 %';
  if (fraction > 0.999 && fraction < 1) return '>99.9 %';
  return `${Number((fraction * 100).toFixed(fraction < 1 ? 1 : 0))} %`;
}

/** `12,345`, or `12,345 + ?` if it lacks the portion of a shard or node that did not answer. */
export function showTotal(count: Figure, missing: readonly string[]): string {
  if (!isKnown(count)) return '-';
  return missing.length === 0 ? exactly(count) : `${exactly(count)} + ?`;
}

/** `1 job`, `1,200 jobs` */
export function counted(count: number, noun: string, plural = `${noun}s`): string {
  return `${exactly(count)} ${count === 1 ? noun : plural}`;
}

/** Gives a clause a capital and a full stop. */
export function sentence(clause: string): string {
  return `${clause[0].toUpperCase()}${clause.slice(1)}.`;
}

/** Takes the `nodes` and the `missing` of the figures: `3`, `2 of 3`, or `1 of ?` while the others are not known. */
export function showAnswering({
  nodes,
  missing,
}: {
  nodes: readonly unknown[];
  missing: readonly string[];
}): string {
  if (missing.length === 0) return String(nodes.length);
  return `${nodes.length} of ${missing.includes('*') ? '?' : nodes.length + missing.length}`;
}

/** Takes the `missing` of an answer: `shard 2@node-a, node node-b`. The names are users' text. */
export function showMissing(missing: Iterable<string>): string {
  const names = [...missing].map((name) =>
    name === '*' ? 'the other nodes' : `${/^\d+(@|$)/.test(name) ? 'shard' : 'node'} ${name}`,
  );
  return names.join(', ');
}

/** With the characters that reorder the text around them. */
const CONTROL = /[\p{Cc}\u2028-\u202e\u2066-\u2069]/gu;
const NAMED: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '\t': '\\t' };

/** Escapes control characters as `\n` or `\u001b`, so that the text stays on one line and moves no cursor. */
export function escapeControl(text: string): string {
  return text.replace(CONTROL, (c) => NAMED[c] ?? `\\u${c.charCodeAt(0).toString(16).padStart(4, '0')}`);
}
