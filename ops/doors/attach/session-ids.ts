/** The id of each conversation's session or A2A context, in a file outside the folder that the agent works in. */
import { createHash } from 'node:crypto';
import { mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { homedir } from 'node:os';
import { dirname, join } from 'node:path';
import { describe } from '../../../lib/errors.js';
import type { Worker } from './worker.js';

/** Beyond this many conversations, the one that has rested longest is forgotten. */
const MAX_CONVERSATIONS = 1000;

export class SessionIds {
  readonly #file: string;
  /** The latest conversation comes last. */
  readonly #ids: Map<string, string>;

  /** Each worker has a file of its own, so that two processes never load one session. `place` is a folder or a URL. */
  constructor(agentId: string, place: string, home = process.env.XDG_STATE_HOME) {
    const name = createHash('sha256').update(`${agentId} ${place}`).digest('hex').slice(0, 32);
    this.#file = join(home || join(homedir(), '.local', 'state'), 'flowbus', 'sessions', `${name}.json`);
    try {
      this.#ids = new Map(JSON.parse(readFileSync(this.#file, 'utf8')));
    } catch {
      // Without the file, each conversation gets a new session.
      this.#ids = new Map();
    }
  }

  get(conversation: string): string | undefined {
    return this.#ids.get(conversation);
  }

  /** Like `set`, but only tells the user if the file cannot be written. */
  remember(conversation: string, id: string, worker: Worker): void {
    try {
      this.set(conversation, id);
    } catch (error) {
      const message = `a restart will lose this conversation: ${describe(error)}; set XDG_STATE_HOME to a folder for its id`;
      worker.note('session-unsaved', { message }, message);
    }
  }

  /** Throws if the file cannot be written. The id is then kept until this process ends. */
  set(conversation: string, id: string): void {
    this.#ids.delete(conversation);
    this.#ids.set(conversation, id);
    if (this.#ids.size > MAX_CONVERSATIONS) this.#ids.delete(this.#ids.keys().next().value!);
    mkdirSync(dirname(this.#file), { recursive: true, mode: 0o700 });
    writeFileSync(`${this.#file}.new`, JSON.stringify([...this.#ids]), { mode: 0o600 });
    renameSync(`${this.#file}.new`, this.#file);
  }
}
