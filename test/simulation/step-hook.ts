/**
 * Instruments the broker to count its steps in `globalThis.simulatedSteps`. A step is a call, a loop
 * iteration, or a spread element. Node runs this hook in the loader thread.
 */
import type { LoadHook } from 'node:module';
import { type Node, parse } from 'acorn';
import { simple } from 'acorn-walk';

const ROOT = new URL('../../', import.meta.url).href;
/** Leaves out the SDK, and code whose work is bounded: lib/wire handles one frame, and a large map hashes one key. */
const COUNTED = /^(shards|lib\/(?!wire|client|large-map))/;
const STEP = 'simulatedSteps.count++';

function counting(source: string): string {
  const insertions: { at: number; text: string }[] = [];
  // Inner nodes are visited first, and the sort below keeps this order.
  const wrap = (start: number, before: string, end: number, after: string): void => {
    insertions.unshift({ at: start, text: before });
    insertions.push({ at: end, text: after });
  };
  const loop = ({ body }: { body: Node }): void => wrap(body.start, `{${STEP};`, body.end, '}');
  simple(parse(source, { ecmaVersion: 'latest', sourceType: 'module' }), {
    ForStatement: loop,
    ForOfStatement: loop,
    ForInStatement: loop,
    WhileStatement: loop,
    DoWhileStatement: loop,
    SpreadElement: ({ argument }) => wrap(argument.start, 'simulatedSteps.spread(', argument.end, ')'),
    Function: ({ body }) => {
      if (body.type === 'BlockStatement') wrap(body.start + 1, `${STEP};`, body.end, '');
      else wrap(body.start, `(${STEP},`, body.end, ')');
    },
  });
  let counted = '';
  let from = 0;
  for (const { at, text } of insertions.sort((a, b) => a.at - b.at)) {
    counted += source.slice(from, at) + text;
    from = at;
  }
  return counted + source.slice(from);
}

export const load: LoadHook = async (url, context, nextLoad) => {
  const loaded = await nextLoad(url, context);
  const isCounted = url.startsWith(ROOT) && COUNTED.test(url.slice(ROOT.length));
  return isCounted ? { ...loaded, source: counting(String(loaded.source)) } : loaded;
};
