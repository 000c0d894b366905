/**
 * `keepPrompts`: stores the request beside each paid answer, for admins to read. A conversation repeats its earlier
 * messages in every request, so a task stores each distinct one once. `StoredPrompt` describes the checkpoint.
 */
import { nameOfPrompt, type StoredPrompt } from '../../../wire/checkpoint-names.js';
import { utf8Size } from '../../../wire/text.js';
import { masked } from '../../masking.js';
import { digestOf } from '../digest.js';
import type { Durable } from '../durable/durable.js';
import type { Host } from '../durable/host.js';
import { isSecretName } from '../durable/secrets.js';
import { decodeValue } from '../durable/values.js';
import type { Json } from './json.js';

/** A task keeps no more prompts beyond this many bytes. Its steps and answers need the rest of its 64 MiB. */
const MAX_KEPT = 16 * 1024 * 1024;

const MESSAGE_FIELDS = ['messages', 'input', 'contents'];

export class PromptStore {
  readonly #durable: Durable;
  /** The digests of the stored parts. */
  readonly #known = new Set<string>();
  readonly #loaded: Promise<unknown>;
  #size = 0;

  constructor(attempt: Host, durable: Durable) {
    this.#durable = durable;
    const loads = durable.replay.prompts.map(async (step) => {
      const { payload } = await attempt.contentOf(step);
      this.#size += payload.length;
      for (const digest in (decodeValue(payload, true) as StoredPrompt).parts) this.#known.add(digest);
    });
    this.#loaded = Promise.allSettled(loads);
  }

  /** Resolves when the prompt is queued before the answer `name`. A prompt that does not fit is dropped, and the task goes on. */
  async put(name: string, request: Json): Promise<void> {
    await this.#loaded;
    const parts: Record<string, string> = {};
    const keep = (value: unknown): string => {
      const text = JSON.stringify(value);
      const digest = digestOf(text);
      if (!this.#known.has(digest)) parts[digest] = text;
      return digest;
    };
    const fields = Object.entries(withoutSecrets(request)).map(
      ([field, value]): StoredPrompt['fields'][number] => [
        field,
        Array.isArray(value) ? value.map(keep) : keep(value),
      ],
    );
    const prompt: StoredPrompt = { fields, parts };
    const size = utf8Size(JSON.stringify(prompt));
    if (this.#size + size > MAX_KEPT) return;
    this.#size += size;
    for (const digest in parts) this.#known.add(digest);
    this.#durable.bookkeeping.store(nameOfPrompt(name), prompt).catch(() => {
      for (const digest in parts) this.#known.delete(digest);
    });
  }
}

/** A request may name a server of tools together with its key. The messages stay as the model has seen them. */
function withoutSecrets(request: Json): Json {
  const hide = (name: string, value: unknown): unknown => {
    if (name === 'headers' || (typeof value === 'string' && isSecretName(name))) return '***';
    return typeof value === 'string' && /url$/i.test(name) ? masked(value) : value;
  };
  const hidden = ([name, value]: [string, unknown]) =>
    MESSAGE_FIELDS.includes(name) ? { [name]: value } : JSON.parse(JSON.stringify({ [name]: value }, hide));
  return Object.assign({}, ...Object.entries(request).map(hidden));
}
