/** Serves `GET /v1/tap`. It polls the taps of all shards and nodes, and writes their samples as events. */
import { randomUUID } from 'node:crypto';
import { isDeepStrictEqual } from 'node:util';
import { FlowbusError } from '../../../../lib/errors.js';
import { sleep } from '../../../../lib/repeating.js';
import { AdminRights, type AdminScope } from '../../../../lib/security/admin-rights.js';
import type { Identity } from '../../../../lib/security/identity.js';
import {
  isConversation,
  MAX_CONVERSATION_IDS,
  type TapFilter,
  type TapSample,
} from '../../../../lib/telemetry/tap.js';
import { agentIdProblem, HTTP_SENDER } from '../../../../lib/topics/topic.js';
import { LANES } from '../../../../lib/wire/frame.js';
import { expectAnswer } from '../../admin/answers.js';
import type { ConnectionContext } from '../context.js';
import { type AuthorisedCall, answer } from './answer.js';
import { EVENT_STREAM, EventWriter } from './event-writer.js';
import { badParameter, checkNames, checkPattern, textOf } from './query.js';

/** Milliseconds between two polls, and between two heartbeats. */
const POLL_REST = 250;
const HEARTBEAT = 15_000;

/** Resolves when the stream has ended. Rejects with BAD_OPTION, BAD_PATTERN or LIMIT_REACHED before it begins. */
export async function serveTap(call: AuthorisedCall, context: ConnectionContext): Promise<undefined> {
  const filter = filterOf(call.query);
  if (call.req.method === 'HEAD') answer(call, 200, `${EVENT_STREAM}; charset=utf-8`, '');
  // The client may have left during the token check. Nothing would ever end its stream.
  else if (!call.res.destroyed) await new TapStream(call, context, filter).run();
}

class TapStream {
  readonly #id = randomUUID();
  readonly #context: ConnectionContext;
  readonly #filter: TapFilter;
  readonly #identity: Identity;
  readonly #scope: AdminScope | undefined;
  readonly #writer: EventWriter;
  #replyPrefix: string | null = null;
  /** Messages since the last event that the reader will not see. */
  #leftOut = 0;
  /** As of the last event. Null before the first one. */
  #missing: readonly string[] | null = null;

  constructor(call: AuthorisedCall, context: ConnectionContext, filter: TapFilter) {
    this.#context = context;
    this.#filter = filter;
    this.#identity = call.rights.identity;
    this.#scope = new AdminRights(call.rights).scope('read');
    this.#writer = new EventWriter(call);
    const heartbeat = setInterval(() => this.#writer.beat(null), HEARTBEAT).unref();
    call.res.once('close', () => {
      this.#writer.close();
      clearInterval(heartbeat);
    });
  }

  async run(): Promise<void> {
    const writer = this.#writer;
    try {
      // Only the agent's own shard knows its reply address. The second poll tells the other shards.
      const earlier = this.#filter.agent === null ? [] : (await this.#poll()).missing;
      const first = await this.#poll();
      const missing = [...new Set([...earlier, ...first.missing])];
      writer.begin();
      await this.#follow({ ...first, missing }).finally(() => writer.end());
    } finally {
      void this.#context.queries.all({ op: 'tap', id: this.#id, wanted: null, replyPrefix: null });
    }
  }

  async #follow(first: TapSample): Promise<void> {
    try {
      for (let sample = first; !this.#writer.closed; sample = await this.#poll()) {
        this.#write(sample);
        await sleep(POLL_REST, { ref: false });
      }
    } catch (error) {
      if (!(error instanceof FlowbusError)) throw error;
      const { code, message } = error;
      this.#writer.write(JSON.stringify({ op: 'goaway', code, message }), 'goaway', null);
    }
  }

  async #poll(): Promise<TapSample> {
    const { sample, replyPrefix } = expectAnswer(
      await this.#context.queries.all({
        op: 'tap',
        id: this.#id,
        reader:
          this.#context.authorise === null ? undefined : (this.#identity.subject ?? this.#identity.name),
        wanted: this.#filter,
        scope: this.#scope,
        replyPrefix: this.#replyPrefix,
      }),
      'tap',
    );
    this.#replyPrefix = replyPrefix;
    return sample;
  }

  /** Writes an event if there is news. A reader that is behind loses the sample, and is told later. */
  #write({ messages, leftOut, missing }: TapSample): void {
    const admin = this.#currentRights();
    this.#leftOut += leftOut;
    if (messages.length + this.#leftOut === 0 && isDeepStrictEqual(missing, this.#missing)) return;
    const sample: TapSample = {
      messages: messages.map((one) => (admin.mayRead(one.topic) ? one : { ...one, payload: null })),
      leftOut: this.#leftOut,
      missing,
    };
    if (this.#writer.write(JSON.stringify(sample), 'sample', null)) {
      this.#leftOut = 0;
      this.#missing = missing;
    } else this.#leftOut += messages.length;
  }

  /** Throws if the token has ended, or if the rights file has changed the topics that the reader may see. */
  #currentRights(): AdminRights {
    const { authorise, tokens, guard } = this.#context;
    if (authorise !== null) tokens.accepted(this.#identity);
    const admin = new AdminRights(guard.rightsOf(this.#identity));
    if (admin.refusal('topics', 'read') === null && isDeepStrictEqual(admin.scope('read'), this.#scope))
      return admin;
    throw new FlowbusError(
      'RIGHT_WITHDRAWN',
      `The admin rights of ${this.#identity.name} have changed. Open the tap again.`,
    );
  }
}

function filterOf(query: URLSearchParams): TapFilter {
  checkNames(query, ['pattern', 'agent', 'lane', 'conversation']);
  const pattern = textOf(query, 'pattern');
  if (pattern !== null) checkPattern(pattern);
  const agent = textOf(query, 'agent');
  const problem = agent === null || agent === HTTP_SENDER ? null : agentIdProblem(agent);
  if (problem !== null) throw badParameter('agent', `must be an agentId: ${problem}`);
  const lane = LANES.find((one) => one === textOf(query, 'lane')) ?? null;
  if (lane !== textOf(query, 'lane')) throw badParameter('lane', `must be one of ${LANES.join(', ')}`);
  const conversation = textOf(query, 'conversation')?.toLowerCase().split(',') ?? null;
  if (conversation !== null && !isConversation(conversation))
    throw badParameter(
      'conversation',
      `must be 1 to ${MAX_CONVERSATION_IDS} correlation ids or trace ids in hexadecimal, with commas between them`,
    );
  return { pattern, agent, lane, conversation };
}
