/** Answers a client that asks who would get a message. All three protocols share it. */
import { FlowbusError } from '../../../lib/errors.js';
import { AdminRights, watchedTopics } from '../../../lib/security/admin-rights.js';
import type { Rights, Viewer } from '../../../lib/security/rights.js';
import type { RouteReport } from '../../../lib/topics/route-report.js';
import { isAddress, isReserved, topicProblem } from '../../../lib/topics/topic.js';
import { expectAnswer } from '../admin/answers.js';
import { shorten } from '../admin/route-reports.js';
import { quoted } from './commands.js';
import type { ConnectionContext } from './context.js';

/** Each question reads all patterns of the cluster. So few may be open on a shard, and fewer for one name. */
const MAX_OPEN = 128;
const MAX_OPEN_EACH = 32;
/** Bytes of a frame that the report must leave free. */
const MARGIN = 256;

/** The asker's name for each open question of a shard. */
const open = new WeakMap<ConnectionContext, string[]>();

/** `rights` is undefined if nothing limits the client. Rejects with BAD_TOPIC, FORBIDDEN_TOPIC or LIMIT_REACHED. */
export async function routeOf(
  context: ConnectionContext,
  topic: string,
  asker: string,
  rights: Rights | undefined,
): Promise<RouteReport> {
  const problem = topicProblem(topic);
  if (problem !== null) throw new FlowbusError('BAD_TOPIC', `Topic ${quoted(topic)}: ${problem}.`);
  if (isReserved(topic) && !isAddress(topic))
    throw new FlowbusError('FORBIDDEN_TOPIC', 'Topics that begin with "_" are reserved.');
  const viewer = rights && viewerOf(context, rights, topic);

  const askers = open.getOrInsert(context, []);
  if (askers.length === MAX_OPEN || askers.filter((name) => name === asker).length === MAX_OPEN_EACH)
    throw new FlowbusError(
      'LIMIT_REACHED',
      `Too many questions about routes are open: a client may have ${MAX_OPEN_EACH}. Wait for the answers.`,
    );
  askers.push(asker);
  try {
    const { report } = expectAnswer(await context.queries.all({ op: 'route', topic, viewer }), 'route');
    context.exchange.tick();
    return shorten({ ...report, ...(viewer && { limited: true }) }, context.maxPayload - MARGIN);
  } finally {
    askers.splice(askers.indexOf(asker), 1);
  }
}

/** Undefined if the client may see all receivers. Throws FORBIDDEN_TOPIC if it has no right to the topic. */
function viewerOf(context: ConnectionContext, rights: Rights, topic: string): Viewer | undefined {
  if (new AdminRights(rights).scope('read') === undefined) return undefined;
  const { identity, sources } = rights;
  const refusal = rights.publishRefusal(topic, context.sessions.directory);
  const mayWatch = sources.every((one) => one.subscribe.has(topic) || watchedTopics(one).has(topic));
  if (refusal !== null && !mayWatch) throw new FlowbusError('FORBIDDEN_TOPIC', refusal);
  return { agentId: identity.name, sources: sources.map(({ grants }) => grants) };
}
