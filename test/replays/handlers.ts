/** Invents durable handlers, and the deploys that change them. A handler is data, which both SDKs interpret. */
import type { Random } from '../simulation/random.js';

/** An LLM call. With `tool` it is an agent: its first answer calls that tool, and its second is a text. */
export interface Call {
  kind: 'call';
  id: string;
  system: string;
  user: string;
  model: string;
  tool?: string | undefined;
  /** The model that is asked if the first has an outage. */
  fallback?: string | undefined;
  /** It asks for a stream, and leaves that after the first event. */
  leaves?: boolean | undefined;
}

/** Does something in the world with `input`. Steps are named by their `id`, and tools and subtasks by `name`. */
export interface Action {
  kind: 'step' | 'tool' | 'subtask' | 'question';
  id: string;
  name: string;
  input: string;
}

/**
 * `wrap` is a step around its moves, `try` catches their error, and `all` runs them in parallel. If the first move of a
 * `saga` fails, the second undoes it.
 */
export interface Block {
  kind: 'sequence' | 'all' | 'wrap' | 'try' | 'saga';
  id: string;
  moves: Move[];
  /** A `wrap` has the option `retry`, and a `saga` throws the error again, so that the task is retried. */
  retries?: boolean;
  /** Repeats the moves for each of these. `unroll` does that, so no interpreter sees a loop. */
  documents?: string[];
}

/** In a move's texts, `{id}` is the result of that move, and `{time}` the clock. `#` is the document of the loop. */
export type Move = Call | Action | Block;

export const DEPLOYS = [
  'pad',
  'edit',
  'model',
  'reword',
  'rewrite',
  'merge',
  'wrap',
  'unwrap',
  'rename',
  'move',
  'add',
  'remove',
  'data',
] as const;
export type Deploy = (typeof DEPLOYS)[number];

const DOCUMENTS = ['Acme', 'Globex', 'Initech'];

export function flatten(move: Move): Move[] {
  return 'moves' in move ? [move, ...move.moves.flatMap(flatten)] : [move];
}

export function unroll(move: Move): Move {
  if (!('moves' in move)) return move;
  const { documents, ...block } = move;
  const forDocument = (name: string): Move[] => JSON.parse(JSON.stringify(move.moves).replaceAll('#', name));
  return { ...block, moves: (documents?.flatMap(forDocument) ?? move.moves).map(unroll) };
}

export class Inventor {
  /** Whether different places of the handler call one tool, and give subtasks to one capability. */
  readonly #sharesNames: boolean;
  readonly #random: Random;
  #count = 0;

  constructor(random: Random) {
    this.#random = random;
    this.#sharesNames = random.chance(0.3);
  }

  handler(): Block {
    const parts = this.#some(1, 3, () => this.#part());
    return this.#block('sequence', '', [...parts, this.#action('question', ''), this.#action('step', '')]);
  }

  /** Returns a copy of the handler in which one call has changed. Null if no call allows this change. */
  deploy(before: Block, change: Deploy): Block | null {
    const handler = structuredClone(before);
    const calls = flatten(handler).filter((move) => move.kind === 'call');
    if (calls.length === 0) return null;
    const call = this.#random.pick(calls);
    const parentOf = (inner: Move) =>
      flatten(handler).find((move) => 'moves' in move && move.moves.includes(inner)) as Block;
    const parent = parentOf(call);
    const { moves } = parent;
    const at = moves.indexOf(call);
    const document = call.id.includes('#') ? '#' : '';
    switch (change) {
      case 'pad':
        call.user = `\n${call.user}\n`;
        break;
      case 'edit':
        if (call.system === '') return null;
        call.system += ` ${this.#words(1)}`;
        break;
      case 'model':
        call.model += ' next';
        break;
      case 'reword':
        call.user = `Please: ${call.user}`;
        break;
      case 'rewrite':
        call.system = call.system.replace(/[a-z]{7}/g, () => this.#words(1));
        call.user = `<text>${call.user}</text>`;
        break;
      case 'merge':
        [call.system, call.user] = ['', `${call.system}\n${call.user}`];
        break;
      case 'wrap':
        moves.splice(at, 0, this.#block('wrap', document, moves.splice(at, this.#random.pick([1, 1, 2]))));
        break;
      case 'unwrap':
        if (parent.kind !== 'wrap') return null;
        parent.kind = 'sequence';
        break;
      case 'rename':
        if (parent.kind !== 'wrap') return null;
        parent.id += ' v2';
        break;
      case 'move': {
        const from = handler.moves.findIndex((part) => flatten(part).includes(call));
        const [part] = handler.moves.splice(from, 1);
        handler.moves.splice(this.#random.below(handler.moves.length), 0, part);
        break;
      }
      case 'add':
        moves.splice(this.#random.pick([at, moves.length]), 0, this.#job(document));
        break;
      case 'remove': {
        // The actions that need the call's answer go with it.
        let job = parent;
        while (job.id.startsWith('wrap') || (job.kind === 'try' && job.moves[0].kind === 'call'))
          job = parentOf(job);
        job.moves = [];
        break;
      }
      case 'data': {
        // The same instructions about another document are another call, with an id of its own.
        call.system = call.system && `${call.system}\n${this.#words(1)}`;
        if (call.system === '') call.user += ` ${this.#words(1)}`;
        const text = JSON.stringify(handler);
        const id = this.#id('call', document);
        return JSON.parse(text.replaceAll(`"${call.id}"`, `"${id}"`).replaceAll(`{${call.id}}`, `{${id}}`));
      }
    }
    return handler;
  }

  #part(): Move {
    const random = this.#random;
    const job = (document: string): Move => {
      if (random.chance(0.15)) return this.#saga(document);
      return random.chance(0.45) ? this.#block('try', document, [this.#job(document)]) : this.#job(document);
    };
    if (random.chance(0.4)) return job('');
    if (random.chance(0.3)) return this.#block('all', '', [job(''), job('')]);
    const loop = this.#block(random.pick(['sequence', 'sequence', 'all']), '', [job('#')]);
    return { ...loop, documents: DOCUMENTS.slice(random.below(2)) };
  }

  #saga(document: string): Block {
    const undo = this.#action(this.#random.pick(['step', 'tool', 'subtask']), document);
    return this.#block('saga', document, [this.#block('sequence', document, [this.#job(document)]), undo]);
  }

  /** Loads something, asks the LLM about it, and acts on the answers. */
  #job(document: string): Move {
    const random = this.#random;
    const moves: Move[] = [];
    let data = document;
    if (random.chance(0.6)) {
      const load = this.#action(random.pick(['step', 'step', 'step', 'tool', 'subtask']), document);
      moves.push(random.chance(0.1) ? this.#block('try', document, [load]) : load);
      data += ` {${load.id}}`;
    }
    do {
      const call = this.#call(document, data);
      moves.push(
        random.chance(0.25) ? this.#block(random.pick(['wrap', 'wrap', 'try']), document, [call]) : call,
      );
      const kinds = ['step', 'step', 'tool', 'tool', 'tool', 'subtask', 'question'] as const;
      moves.push(...this.#some(0, 2, () => this.#action(random.pick(kinds), document, `{${call.id}}`)));
      data = `${document} {${call.id}}`;
    } while (moves.length < 5 && random.chance(0.3));
    return this.#block(random.chance(0.1) ? 'wrap' : 'sequence', document, moves);
  }

  #call(document: string, data: string): Call {
    const random = this.#random;
    const id = this.#id('call', document);
    const rules = this.#words(16) + (random.chance(0.1) ? ' It is {time}.' : '');
    const isInSystem = random.chance(0.4);
    const leaves = random.chance(0.1);
    return {
      kind: 'call',
      id,
      system: isInSystem ? `${rules}\n${data}` : rules,
      user: isInSystem ? 'What now?' : `Look at this. ${data}`,
      model: 'main',
      leaves,
      tool: !leaves && random.chance(0.2) ? this.#name('tool') : undefined,
      fallback: random.chance(0.15) ? 'spare' : undefined,
    };
  }

  #action(kind: Action['kind'], document: string, input = ''): Action {
    const id = this.#id(kind, document);
    return { kind, id, name: this.#name(kind), input: `${id}: ${input}` };
  }

  #block(kind: Block['kind'], document: string, moves: Move[]): Block {
    const retries = this.#random.chance(0.4) && (kind === 'saga' || kind === 'wrap');
    return { kind, id: this.#id(kind, document), moves, retries };
  }

  #id(kind: string, document: string): string {
    return `${kind}${++this.#count}${document}`;
  }

  #name(kind: string): string {
    return `${kind}-${this.#sharesNames ? 0 : this.#count}`;
  }

  /** Invented words, so that the instructions of two calls have none in common. */
  #words(count: number): string {
    const word = () => String.fromCharCode(...this.#some(7, 7, () => 97 + this.#random.below(26)));
    return this.#some(count, count, word).join(' ');
  }

  #some<T>(least: number, most: number, make: () => T): T[] {
    return Array.from({ length: this.#random.integer(least, most) }, make);
  }
}
