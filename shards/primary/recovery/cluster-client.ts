/** The cluster as a primary sees it. A primary has no links, so one of its shards asks for it. */
import { FlowbusError } from '../../../lib/errors.js';
import type { Subject } from '../../../lib/telemetry/recovery.js';
import type { ClusterCall, ClusterReply } from '../../live/control/cluster-call.js';
import type { Answer, Query } from '../../live/control/query.js';
import type { Members, Sighting, Survey } from '../../live/control/recovery-views.js';
import { expectAnswer } from '../../serving/admin/answers.js';

/** Its methods reject with a FlowbusError if no shard answers. */
export class ClusterClient {
  readonly #call: (call: ClusterCall) => Promise<ClusterReply | null>;

  /** `call` resolves with null if no shard answers. */
  constructor(call: (call: ClusterCall) => Promise<ClusterReply | null>) {
    this.#call = call;
  }

  async members(): Promise<Members> {
    return expectAnswer(await this.#ask({ call: 'members' }), 'members').members;
  }

  /** Finds the stuck agents, and looks at the subjects. */
  async survey(subjects: readonly Subject[]): Promise<Survey> {
    return expectAnswer(await this.#ask({ call: 'survey', subjects, findsStuck: true }), 'survey').survey;
  }

  async look(subject: Subject): Promise<Sighting> {
    const reply = await this.#ask({ call: 'survey', subjects: [subject], findsStuck: false });
    return expectAnswer(reply, 'survey').survey.sightings[0];
  }

  /** Asks one node, which may be this one. */
  one(node: string, query: Query): Promise<Answer> {
    return this.#ask({ call: 'query', node, query }) as Promise<Answer>;
  }

  async #ask(call: ClusterCall): Promise<ClusterReply> {
    const reply = await this.#call(call);
    if (reply === null)
      throw new FlowbusError('OVERLOADED', 'No shard of the acting node answers. Try again.');
    return reply;
  }
}
