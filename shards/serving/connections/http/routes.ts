/**
 * The routes of the HTTP API. Every shard serves every route. docs/openapi.yaml is the contract.
 *
 * To add a route, add a row to ROUTES and write its handler below. `HttpRouter.serve` checks the host, the origin,
 * the method, the token and the right that the row needs before it calls a handler. Then describe the route in
 * docs/openapi.yaml, and run `npm run docs`.
 *
 * Do not load a handler with `import()`. Its file is gone once a new package is installed under the running node.
 */

import { adviceOn, type LetterChoice, type LetterSummary } from '../../../../lib/dead-letter.js';
import { FlowbusError } from '../../../../lib/errors.js';
import type { Rebalance, RetirementChange } from '../../../../lib/mesh.js';
import { sleep } from '../../../../lib/repeating.js';
import type { AdminRights } from '../../../../lib/security/admin-rights.js';
import { rightsOfCluster } from '../../../../lib/security/cluster-rights.js';
import { readBlock, type TelemetryReader } from '../../../base/telemetry/block.js';
import { C } from '../../../base/telemetry/counters.js';
import { canAnswer } from '../../../stored/archive/recall.js';
import { activityPage } from '../../admin/activity-page.js';
import { rebalanceAgents } from '../../admin/agent-moves.js';
import { expectAnswer, mergePartialMailboxes } from '../../admin/answers.js';
import { jsonPage } from '../commands.js';
import { routeOf } from '../route-question.js';
import { type AuthorisedCall, answer, answerJson, type HttpCall, type RouteCall } from './answer.js';
import type { HttpApi } from './api.js';
import { listBudgets, setBudget, showBudget } from './budgets.js';
import { can } from './can.js';
import { comeBackHeaders, EVENT_STREAM, RETRY_FIELD } from './event-writer.js';
import { jobPage, jobRemoval } from './jobs.js';
import { postValue } from './promises.js';
import { publish } from './publish.js';
import {
  activityQueryOf,
  agentQueryOf,
  badParameter,
  checkNames,
  flagOf,
  forceOf,
  fromPath,
  letterChoiceOf,
  letterQueryOf,
  mailboxQueryOf,
  releasedAgentOf,
  streamQueryOf,
} from './query.js';
import { listQuotas } from './quotas.js';
import * as recovery from './recovery.js';
import { askAgent } from './request.js';
import { listRevocations, revoke } from './revocations.js';
import { changeSchedule, findSchedules, setSchedule, showSchedule } from './schedules.js';
import { shareTask, unshareTask } from './sharing.js';
import { deleteEntry, listStates, setEntry, showState } from './state.js';
import * as figures from './stats.js';
import { takeReport } from './supervisors.js';
import { serveTap } from './tap.js';
import { changeTasks, selectTasks } from './task-bulk.js';
import { deleteTask, deleteTasks } from './task-deletion.js';
import { addEvent, askTask, findTasks, followTask, showEvents, showInput, showTask } from './tasks.js';
import { showUsage } from './usage.js';
import { whoami } from './whoami.js';
import { showWork } from './work.js';

/**
 * Resolves with a value to send as JSON with status 200, or with undefined if it has answered by itself.
 * A FlowbusError that it throws is sent as `{ code, message }`, with the status of its code.
 */
export type Handler = (call: RouteCall, api: HttpApi) => Promise<object | undefined>;

export interface HttpRoute {
  /**
   * A level `:name` matches one or more levels, and a last `*` an empty rest too. The match is `call.rest`.
   */
  readonly path: string;
  /**
   * The right that a client needs. With both admin rights, `admin: "read"` is enough for GET.
   *
   *   nothing      a health check or a static page. It accepts any host, and answers HAProxy's OPTIONS
   *   token        any valid token. The handler checks the topics
   *   topic-admin  admin for at least one topic. The handler must keep within `call.admin.scope`
   *   admin        admin for the whole bus
   */
  readonly needs: 'nothing' | 'token' | 'topic-admin' | 'admin';
  /** Also answers HEAD. */
  readonly GET?: Handler;
  readonly POST?: Handler;
  readonly DELETE?: Handler;
  /** Web pages of allowed origins may read the answers. */
  readonly cors?: true;
  /** The token may be a query parameter, because an EventSource cannot set headers. */
  readonly tokenInQuery?: true;
  /** The path holds a secret, so pages of any origin may call it. */
  readonly isLink?: true;
  /** A POST that fails counts as a refused message. */
  readonly publishes?: true;
}

const BY_SHARE_LINK = { needs: 'nothing', cors: true, isLink: true } as const;

/** The first row that matches a path serves it. */
export const ROUTES: readonly HttpRoute[] = [
  { path: '/v1/publish/*', needs: 'token', POST: publish, cors: true, publishes: true },
  { path: '/v1/request/*', needs: 'token', POST: askAgent, cors: true },
  { path: '/v1/subscribe', needs: 'token', GET: subscribe, cors: true, tokenInQuery: true },
  { path: '/v1/payloads/:address', needs: 'token', GET: download, cors: true, tokenInQuery: true },
  { path: '/v1/tasks', needs: 'token', GET: findTasks, POST: askTask, DELETE: deleteTasks, cors: true },
  { path: '/v1/tasks/:task/events', needs: 'token', GET: followTask, cors: true, tokenInQuery: true },
  { path: '/v1/tasks/:task/steps', needs: 'token', GET: showEvents, cors: true },
  { path: '/v1/tasks/:task/input', needs: 'token', GET: showInput, cors: true },
  { path: '/v1/tasks/:task/answer', needs: 'token', POST: addEvent('answer'), cors: true },
  { path: '/v1/tasks/:task/share', needs: 'token', POST: shareTask, cors: true },
  { path: '/v1/tasks/:task/unshare', needs: 'token', POST: unshareTask, cors: true },
  { path: '/v1/tasks/:task/note', needs: 'token', POST: addEvent('note'), cors: true },
  { path: '/v1/tasks/:task/wake', needs: 'token', POST: addEvent('wake'), cors: true },
  { path: '/v1/tasks/:task/cancel', needs: 'token', POST: addEvent('cancelled'), cors: true },
  { path: '/v1/tasks/:task/fork', needs: 'token', POST: addEvent('fork'), cors: true },
  { path: '/v1/tasks/:task/retry', needs: 'token', POST: addEvent('retry'), cors: true },
  { path: '/v1/tasks/:task', needs: 'token', GET: showTask, DELETE: deleteTask, cors: true },
  {
    path: '/v1/bulk/cancel',
    needs: 'token',
    GET: selectTasks('cancel'),
    POST: changeTasks('cancel'),
    cors: true,
  },
  {
    path: '/v1/bulk/retry',
    needs: 'token',
    GET: selectTasks('retry'),
    POST: changeTasks('retry'),
    cors: true,
  },
  { path: '/v1/usage', needs: 'token', GET: showUsage, cors: true },
  { path: '/v1/budgets', needs: 'token', GET: listBudgets, cors: true },
  { path: '/v1/budgets/:name', needs: 'token', GET: showBudget, POST: setBudget, cors: true },
  { path: '/v1/promises/:name', needs: 'token', POST: postValue, cors: true },
  { path: '/v1/states', needs: 'token', GET: listStates, cors: true },
  {
    path: '/v1/states/:name',
    needs: 'token',
    GET: showState,
    POST: setEntry,
    DELETE: deleteEntry,
    cors: true,
  },
  { path: '/v1/schedules', needs: 'token', GET: findSchedules, cors: true },
  { path: '/v1/schedules/:name/pause', needs: 'token', POST: changeSchedule('pause'), cors: true },
  { path: '/v1/schedules/:name/resume', needs: 'token', POST: changeSchedule('resume'), cors: true },
  { path: '/v1/schedules/:name/run', needs: 'token', POST: changeSchedule('run'), cors: true },
  {
    path: '/v1/schedules/:name',
    needs: 'token',
    GET: showSchedule,
    POST: setSchedule,
    DELETE: changeSchedule('remove'),
    cors: true,
  },
  { path: '/v1/links/:link/events', ...BY_SHARE_LINK, GET: (call, { links }) => links.follow(call) },
  { path: '/v1/links/:link/answer', ...BY_SHARE_LINK, POST: (call, { links }) => links.answer(call) },
  { path: '/v1/tap', needs: 'topic-admin', GET: tap, cors: true },
  { path: '/v1/agents', needs: 'token', GET: listAgents, cors: true },
  { path: '/v1/whoami', needs: 'token', GET: whoami, cors: true },
  { path: '/v1/activity', needs: 'admin', GET: activity, cors: true },
  { path: '/v1/route/*', needs: 'token', GET: showRoute, cors: true },
  { path: '/v1/can', needs: 'admin', GET: can, cors: true },
  { path: '/v1/dead-letters', needs: 'topic-admin', GET: listLetters, DELETE: purgeLetters, cors: true },
  { path: '/v1/dead-letters/replay', needs: 'topic-admin', POST: replayLetters, cors: true },
  { path: '/v1/dead-letters/:id', needs: 'topic-admin', GET: showLetter, DELETE: purgeLetter, cors: true },
  { path: '/v1/mailboxes', needs: 'topic-admin', GET: listMailboxes, cors: true },
  { path: '/v1/mailboxes/:name/jobs', needs: 'topic-admin', GET: listJobs, DELETE: removeJob, cors: true },
  { path: '/v1/mailboxes/:name/release', needs: 'topic-admin', POST: releaseJobs, cors: true },
  { path: '/v1/mailboxes/:name', needs: 'topic-admin', DELETE: removeMailbox, cors: true },
  { path: '/v1/work', needs: 'topic-admin', GET: showWork, cors: true },
  { path: '/v1/quotas', needs: 'admin', GET: listQuotas, cors: true },
  { path: '/v1/supervisors', needs: 'token', POST: takeReport },
  { path: '/v1/findings', needs: 'topic-admin', GET: listFindings, cors: true },
  { path: '/v1/cluster', needs: 'admin', GET: listNodes, cors: true },
  {
    path: '/v1/cluster/retire',
    needs: 'admin',
    GET: retire(null),
    POST: retire('begin'),
    DELETE: retire('cancel'),
  },
  { path: '/v1/cluster/rebalance', needs: 'admin', POST: rebalance },
  { path: '/v1/cluster/lost', needs: 'admin', POST: declareLost },
  { path: '/v1/recovery', needs: 'admin', GET: recovery.list, cors: true },
  { path: '/v1/recovery/:id/approve', needs: 'admin', POST: recovery.approve, cors: true },
  { path: '/v1/recovery/:id/undo', needs: 'admin', POST: recovery.undo, cors: true },
  { path: '/v1/recovery/:name', needs: 'admin', GET: recovery.show, POST: recovery.act, cors: true },
  { path: '/v1/revocations', needs: 'admin', GET: listRevocations },
  { path: '/v1/revocations/:agentId', needs: 'admin', POST: revoke },
  { path: '/v1/stats', needs: 'admin', GET: figures.stats, cors: true },
  { path: '/v1/stats/history', needs: 'admin', GET: figures.history, cors: true },
  { path: '/metrics', needs: 'admin', GET: metrics },
  { path: '/healthz', needs: 'nothing', GET: health },
  { path: '/readyz', needs: 'nothing', GET: readiness },
];

/** Bytes of a page of agents. That fits 500 typical records, and costs a few milliseconds with large ones. */
const PAGE_BYTES = 256 * 1024;
/** So many names of nodes fit into one control message. */
const MAX_LOST = 64;
/** A probe must not time out because the mesh engine is busy. After this long (ms), it gets no findings. */
const PROBE_PATIENCE = 250;

function download(call: AuthorisedCall, { downloads }: HttpApi): Promise<undefined> {
  return downloads.serve(call);
}

async function subscribe(call: AuthorisedCall, { streams }: HttpApi): Promise<undefined> {
  const { req, res } = call;
  const request = streamQueryOf(call.query, req.headersDistinct['last-event-id']?.[0]);
  // The client may have left during the token check. Nothing would ever end its stream.
  if (res.destroyed) return;
  if (req.method === 'HEAD') answer(call, 200, `${EVENT_STREAM}; charset=utf-8`, '');
  else if (streams.isFull && req.headers.accept?.toLowerCase().includes(EVENT_STREAM))
    answer(call, 200, EVENT_STREAM, RETRY_FIELD, comeBackHeaders('LIMIT_REACHED'));
  else await streams.open(call, request);
}

async function tap(call: AuthorisedCall, { context }: HttpApi): Promise<undefined> {
  return serveTap(call, context);
}

async function listAgents({ query, admin }: RouteCall, { context }: HttpApi) {
  const { filter, limit, slow } = agentQueryOf(query);
  // Everybody may read the directory. The slow agents come with the topics and publishers of all teams.
  if (slow) refuse(admin.refusal('cluster', 'read'));
  const page = await context.scheduler.run(() =>
    jsonPage(context.sessions.directory, filter, PAGE_BYTES, limit),
  );
  return slow ? { ...page, ...expectAnswer(await context.queries.all({ op: 'slow' }), 'slow').page } : page;
}

async function activity({ query }: HttpCall, { context }: HttpApi) {
  return activityPage(context.queries, activityQueryOf(query));
}

async function showRoute({ query, rest, rights }: RouteCall, { context }: HttpApi) {
  checkNames(query, []);
  return routeOf(context, fromPath(rest), rights.identity.name, rights);
}

function refuse(refusal: string | null): void {
  if (refusal !== null) throw new FlowbusError('FORBIDDEN', refusal);
}

async function listLetters({ query, admin }: RouteCall, { context }: HttpApi) {
  const { filter, cursor, limit } = letterQueryOf(query);
  const page = await context.deadLetterAdmin.list(filter, cursor, limit, admin.scope('read'));
  return { ...page, letters: page.letters.map((letter) => withAdvice(admin.summaryOf(letter))) };
}

async function showLetter({ query, rest, admin }: RouteCall, { context }: HttpApi) {
  checkNames(query, []);
  return withAdvice(admin.detailOf(await context.deadLetterAdmin.show(fromPath(rest), admin.scope('read'))));
}

function withAdvice<T extends LetterSummary>(letter: T): T & { advice: string } {
  return { ...letter, advice: adviceOn(letter) };
}

async function replayLetters({ query, admin }: RouteCall, api: HttpApi) {
  return changeLetters('replay', letterChoiceOf(query), admin, api);
}

async function purgeLetters({ query, admin }: RouteCall, api: HttpApi) {
  return changeLetters('purge', letterChoiceOf(query), admin, api);
}

async function purgeLetter({ query, rest, admin }: RouteCall, api: HttpApi) {
  checkNames(query, []);
  return changeLetters('purge', { id: fromPath(rest) }, admin, api);
}

async function changeLetters(
  op: 'replay' | 'purge',
  choice: LetterChoice,
  admin: AdminRights,
  { context }: HttpApi,
) {
  const letters = context.deadLetterAdmin;
  const scope = admin.scope('change');
  // A client may see more letters than it may change. It gets FORBIDDEN for those, not NOT_FOUND.
  if (scope !== undefined && 'id' in choice)
    refuse(admin.changeRefusal((await letters.show(choice.id, admin.scope('read'))).topic));
  return letters[op](choice, scope);
}

async function listMailboxes({ query, admin }: RouteCall, { context }: HttpApi) {
  const { kind, cursor, limit } = mailboxQueryOf(query);
  return context.mailboxAdmin.list(kind, cursor, limit, admin.scope('read'));
}

async function listJobs({ query, rest, admin }: RouteCall, { context }: HttpApi) {
  return jobPage(context.mailboxAdmin, fromPath(rest), query, admin);
}

async function removeJob(call: RouteCall, api: HttpApi) {
  return jobRemoval(api.context.mailboxAdmin, mailboxToChange(call, api), call.query, call.admin);
}

async function removeMailbox(call: RouteCall, api: HttpApi) {
  const force = forceOf(call.query);
  return api.context.mailboxAdmin.remove(mailboxToChange(call, api), force);
}

async function releaseJobs(call: RouteCall, api: HttpApi) {
  const agentId = releasedAgentOf(call.query);
  return api.context.mailboxAdmin.release(mailboxToChange(call, api), agentId);
}

/** The name in the path. Throws unless the client may change that mailbox. */
function mailboxToChange({ rest, admin }: RouteCall, { context }: HttpApi): string {
  const name = fromPath(rest);
  if (admin.scope('change') !== undefined)
    refuse(admin.changeRefusal(context.mailboxAdmin.patternOf(name, admin.scope('read'))));
  return name;
}

async function listFindings({ query, admin }: RouteCall, { verdict }: HttpApi) {
  checkNames(query, []);
  return admin.refusal('cluster', 'read') === null ? verdict.read() : verdict.readWithin(admin.scope('read'));
}

async function listNodes({ query }: HttpCall, { context }: HttpApi) {
  checkNames(query, []);
  const nodes = await context.cluster.nodes();
  return { nodes, rights: rightsOfCluster(nodes) };
}

/** Begins or cancels the move of this node's mailboxes to other nodes. Null only reports the state. */
function retire(change: RetirementChange): Handler {
  return async ({ query }, { context }) => {
    checkNames(query, []);
    return context.retirement(change);
  };
}

async function declareLost({ query }: HttpCall, { context }: HttpApi) {
  checkNames(query, ['dryRun'], 'node');
  const nodes = [...new Set(query.getAll('node'))];
  if (nodes.length === 0 || nodes.length > MAX_LOST || nodes.some((node) => !/^\S{1,64}$/.test(node)))
    throw badParameter('node', `must be the name of a node, and appear 1 to ${MAX_LOST} times`);
  const isDryRun = flagOf(query, 'dryRun') ?? false;
  // The declaration ends the wait of these mailboxes, so they are counted first.
  const { count, names, members } = await partialMailboxesOf(nodes, context);
  return { ...(await context.cluster.declareLost(nodes, isDryRun, members)), partial: { count, names } };
}

/** Only the shard of a mailbox knows whether it has all archived tasks. */
async function partialMailboxesOf(homes: string[], { cluster, queries }: HttpApi['context']) {
  const nodes = (await cluster.nodes()).filter(canAnswer);
  const answers = await Promise.all(
    nodes.map(({ node }) => queries.one(node, { op: 'archive-partial', homes })),
  );
  return mergePartialMailboxes(answers.filter((answer) => answer.op === 'archive-partial'));
}

async function rebalance({ query }: HttpCall, { context }: HttpApi): Promise<Rebalance> {
  checkNames(query, ['dryRun']);
  const isDryRun = flagOf(query, 'dryRun') ?? false;
  const began = performance.now();
  const nodes = await context.cluster.nodes();
  const mailboxes = await context.mailboxAdmin.rebalance(nodes, isDryRun);
  const parts = {
    queries: context.queries,
    directory: context.sessions.directory,
    chores: context.exchange.chores,
  };
  return { ...mailboxes, agents: await rebalanceAgents(parts, nodes, isDryRun, began) };
}

async function metrics(call: HttpCall, { metricsPage, verdict }: HttpApi): Promise<undefined> {
  const { contentType, body } = await metricsPage.render((await verdict.read()).findings);
  answer(call, 200, contentType, body);
}

/** Any answer proves that the event loop runs. */
async function health() {
  return { status: 'ok' };
}

/**
 * The status says only whether clients should use another node. A finding may concern all nodes, so none changes it.
 * Anybody may read the answer, so it has only the codes of the findings.
 */
async function readiness(
  call: HttpCall,
  { notReady, journalTrouble, telemetry, context, verdict }: HttpApi,
): Promise<undefined> {
  const page = await Promise.race([verdict.read().catch(() => null), sleep(PROBE_PATIENCE, { ref: false })]);
  const findings = [...new Set(page?.findings.map(({ event }) => event))];
  const reasons = notReady();
  const ready = reasons.length === 0;
  const recovering = restoringShards(telemetry);
  // The other shards do the work of these, so the node stays ready.
  const { withoutRoom } = context.exchange.sleepers;
  // A full node stays ready too, because only workers that reach it can make room.
  const warning = journalTrouble();
  const body = {
    ready,
    reasons,
    ...(findings.length > 0 && { findings }),
    ...(warning !== null && { warnings: [warning] }),
    ...(recovering.length > 0 && { recovering }),
    ...(withoutRoom.length > 0 && { withoutRoom }),
  };
  answerJson(call, ready ? 200 : 503, body, ready ? {} : { 'Retry-After': 1 });
}

/**
 * The shards that are still reading their journals, with the messages and the fraction (0 to 1) read so far.
 * The figures come from their gauges, because a restoring shard answers no questions.
 */
export function restoringShards(
  telemetry: TelemetryReader,
): { shard: number; messages: number; share: number }[] {
  return telemetry.blocks().flatMap((region) => {
    const counters = readBlock(region)?.counters;
    const unread = counters?.[C.journalUnread] ?? 0;
    if (counters === undefined || unread === 0) return [];
    const share = Math.round(1000 * (1 - unread)) / 1000;
    return [{ shard: Number(region.worker), messages: counters[C.mailboxMessages], share }];
  });
}
