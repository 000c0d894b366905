/** The thread that compares two large inputs, see known-ids.ts. */
import { parentPort, workerData } from 'node:worker_threads';
import { isSameContent } from '../../../lib/wire/content.js';
import type { Body } from '../../../lib/wire/task.js';

/** A thread that runs out of heap inside `JSON.parse` ends the whole process. So JSON with more values is not parsed. */
const MAX_VALUES = 250_000;
const [QUOTE, BACKSLASH, COMMA, OPEN_ARRAY, OPEN_OBJECT] = Buffer.from('"\\,[{');

function mayParse({ data }: Body): boolean {
  let values = 0;
  let isInString = false;
  for (let i = 0; i < data.length; i++) {
    const byte = data[i];
    if (byte === QUOTE) isInString = !isInString;
    else if (isInString) i += Number(byte === BACKSLASH);
    else if (byte === COMMA || byte === OPEN_ARRAY || byte === OPEN_OBJECT) values++;
  }
  return values <= MAX_VALUES;
}

const [first, again] = workerData as [Body, Body];
parentPort!.postMessage(mayParse(first) && mayParse(again) && isSameContent(first, again));
