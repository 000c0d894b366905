/** The text that the demo works on, and how it is cut into pieces. */
import { readdirSync, readFileSync, statSync } from 'node:fs';
import { basename, join } from 'node:path';

/** The maximum total size of the files, in bytes. */
const MAX_CORPUS = 20 * 1024 * 1024;

/** The maximum size of a piece's text, in bytes. With topic and headers it must fit in a frame of 64 KiB. */
const MAX_PIECE = 48 * 1024;

export interface CorpusFile {
  /** Relative to the folder of the corpus. */
  path: string;
  text: string;
}

export interface Corpus {
  files: CorpusFile[];
  /** The total size as UTF-8. */
  bytes: number;
  /** The number of files that were skipped, because they exceed the limit or cannot be cut into pieces. */
  leftOut: number;
}

export interface CorpusPiece {
  /** From 0, in the order of the corpus. */
  number: number;
  path: string;
  text: string;
}

function isText(path: string): boolean {
  return path.endsWith('.md') || /^licen[cs]e/i.test(basename(path));
}

/**
 * Reads the `*.md` and `LICENSE*` files below a folder, sorted by path. File system errors propagate. `most`
 * limits the total bytes, and `mostPiece` the bytes of one piece.
 */
export function readCorpus(folder: string, most = MAX_CORPUS, mostPiece = MAX_PIECE): Corpus {
  const corpus: Corpus = { files: [], bytes: 0, leftOut: 0 };
  const paths = readdirSync(folder, { recursive: true, encoding: 'utf8' }).filter(isText).sort();
  for (const path of paths) {
    const whole = join(folder, path);
    const status = statSync(whole, { throwIfNoEntry: false });
    if (status === undefined || !status.isFile()) continue;
    if (corpus.bytes + status.size > most) {
      corpus.leftOut++;
      continue;
    }
    const text = readFileSync(whole, 'utf8');
    if (cut(text, mostPiece) === null) corpus.leftOut++;
    else {
      corpus.files.push({ path, text });
      corpus.bytes += Buffer.byteLength(text);
    }
  }
  return corpus;
}

export function piecesOf({ files }: Corpus, mostPiece = MAX_PIECE): CorpusPiece[] {
  const pieces: CorpusPiece[] = [];
  for (const { path, text } of files) {
    for (const part of cut(text, mostPiece) ?? []) pieces.push({ number: pieces.length, path, text: part });
  }
  return pieces;
}

/**
 * Cuts the text into parts of at most `most` UTF-8 bytes. It cuts between lines, or after a blank if a line
 * is too long. Returns null if that would require cutting a word.
 */
export function cut(text: string, most: number): string[] | null {
  const parts: string[] = [];
  let start = 0;
  while (start < text.length) {
    const limit = fitting(text, start, most);
    const end = limit === text.length ? limit : lastBreak(text, start, limit);
    if (end < 0) return null;
    parts.push(text.slice(start, end));
    start = end;
  }
  return parts;
}

/** Returns the end index of the longest slice from `start` that fits in `most` UTF-8 bytes. */
function fitting(text: string, start: number, most: number): number {
  let bytes = 0;
  let at = start;
  while (at < text.length) {
    const point = text.codePointAt(at) as number;
    bytes += point < 0x80 ? 1 : point < 0x800 ? 2 : point < 0x10000 ? 3 : 4;
    if (bytes > most) break;
    at += point < 0x10000 ? 1 : 2;
  }
  return at;
}

/** Returns the index after the last line end in `text[start, limit)`, else after the last blank, else -1. */
function lastBreak(text: string, start: number, limit: number): number {
  const line = text.lastIndexOf('\n', limit - 1);
  if (line >= start) return line + 1;
  for (let at = limit - 1; at >= start; at--) {
    if (/\s/.test(text[at])) return at + 1;
  }
  return -1;
}
