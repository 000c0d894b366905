/** Makes and withdraws links to tasks, for askers and handlers. See docs/guides/sharing.md. */
import { digestOfContent } from '../../wire/content.js';
import { Fields } from '../../wire/fields.js';
import { encryptedRefusal, shareCallFrom, unshareCallFrom } from '../../wire/share.js';
import type { Parent, TaskRecord } from '../../wire/task.js';
import { toHex } from '../../wire/text.js';
import { badOption, checkCallOptions } from '../checks.js';
import { plain } from '../connection/reconnect.js';
import { encodeBody, type Payload } from '../payload.js';
import type { ServiceLine } from './on-behalf.js';

export interface ShareOptions {
  /** Lets the link answer one question: the open one, or else the next. */
  answer?: boolean | undefined;
  /** Lets the link answer only this question, and hides all others. Pass it where a handler has several at a time. */
  question?: Payload | undefined;
  /** Milliseconds until the link expires. The default is 7 days, and the maximum 30. */
  ttl?: number | undefined;
  /** Where people reach the broker, such as `https://bus.example.com`. The default follows from the connection's URL. */
  origin?: string | undefined;
}

interface Scope {
  readonly parent?: Parent | undefined;
  readonly signal?: AbortSignal | undefined;
  /** See `ShareCall`. */
  readonly run?: string | undefined;
  readonly step?: string | undefined;
  /** Gets the secret of each new link. */
  readonly linkSecrets?: Set<string> | undefined;
}

export class Sharing {
  readonly #line: ServiceLine;
  readonly #brokerUrl: () => string;
  readonly #encrypts: boolean;
  readonly #patience: number;

  constructor(line: ServiceLine, brokerUrl: () => string, encrypts: boolean, patience: number) {
    this.#line = line;
    this.#brokerUrl = brokerUrl;
    this.#encrypts = encrypts;
    this.#patience = patience;
  }

  async share(
    task: TaskRecord,
    { parent, signal, run, step, linkSecrets }: Scope,
    options: ShareOptions,
  ): Promise<string> {
    checkCallOptions(options, ['answer', 'question', 'ttl', 'origin']);
    const { origin, question } = options;
    if (origin !== undefined && (typeof origin !== 'string' || !/^https?:\/\/[^\s/?#][^\s?#]*$/.test(origin)))
      throw badOption('origin', origin, 'a URL such as https://bus.example.com');
    if (this.#encrypts) throw encryptedRefusal();
    const secret = toHex(crypto.getRandomValues(new Uint8Array(16)));
    const digest = question === undefined ? undefined : digestOfContent(encodeBody(question));
    const call = shareCallFrom(fieldsOf(task, { ...options, secret, parent, digest, run, step }));
    const { path } = await this.#line.service(call, { signal, patience: this.#patience });
    linkSecrets?.add(secret);
    return (origin ?? plain(this.#brokerUrl()).replace(/^ws/, 'http')).replace(/\/$/, '') + path;
  }

  async unshare(task: TaskRecord, { parent, signal }: Scope, link: string | undefined): Promise<void> {
    const call = unshareCallFrom(fieldsOf(task, { link, parent }));
    await this.#line.service(call, { signal, patience: this.#patience });
  }
}

function fieldsOf({ address, createdAt }: TaskRecord, given: object): Fields {
  return new Fields({ ...given, task: address, createdAt }, 'BAD_OPTION', 'options');
}
