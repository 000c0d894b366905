/** `flowbus task show`: the record, the timeline, the text and the tree of one task. */

import { contextOfEvent, contextOfMessage } from '../../lib/client/encryption/encryption.js';
import { isBookkeeping } from '../../lib/telemetry/checkpoint-labels.js';
import type { CallSource } from '../../lib/telemetry/model-call-reader.js';
import { type Change, readChanges } from '../../lib/telemetry/prompt-changes.js';
import { RunReader } from '../../lib/telemetry/run-reader.js';
import type { TaskApi } from '../../lib/telemetry/task-api.js';
import { showBudget, showUsage } from '../../lib/telemetry/tokens.js';
import { showHost, showSuspension, showTenantLimit, showWaiting } from '../../lib/telemetry/waits.js';
import { PROMPT } from '../../lib/wire/checkpoint-names.js';
import { sealedAddressOf } from '../../lib/wire/fork.js';
import { itemTexts, memberText } from '../../lib/wire/json-text.js';
import { showLabels } from '../../lib/wire/labels.js';
import { eventOfStop, isStopped } from '../../lib/wire/stops.js';
import {
  fullKindOf,
  isCleanUp,
  type TaskFailure,
  type TaskRecord,
  topicOfTarget,
} from '../../lib/wire/task.js';
import { MISSING_TEXT } from '../../lib/wire/text-cursor.js';
import { noteMissing, timeOf } from './cluster-query.js';
import { decrypted, encryptionOf } from './encryption.js';
import { Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import { withPayload } from './large-payloads.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import {
  type JsonEvent,
  pathOf,
  payloadIn,
  queryOf,
  splitExactName,
  summaryOf,
  taskApiOf,
} from './task-events.js';
import { treeOf } from './task-tree.js';
import { columns, escapeControl, escapeLines, shellWord } from './text.js';

/** The characters of an event in the timeline. */
const MAX_SUMMARY = 200;

interface Page {
  readonly task: TaskRecord;
  readonly steps: readonly JsonEvent[];
  readonly after: number;
  readonly hidden?: true;
}

export interface ShowOptions extends ClientOptions {
  readonly input?: boolean;
  readonly all?: boolean;
}

export async function showTask(given: string, options: ShowOptions, output: Output): Promise<Exit> {
  const client = new HttpClient(options);
  const { name, createdAt } = splitExactName(given);
  const history = queryOf({ createdAt, history: options.input || undefined }, ['createdAt', 'history']);
  const asked = await client.askText('GET', pathOf(name, '/input'), history);
  const { address, steps: known } = (JSON.parse(asked) as Page).task;
  const pages: string[] = [];
  let page: Page | undefined;
  // A task that writes without a pause must not keep this command reading.
  while (page === undefined || page.after < Math.min(known, page.task.steps) || isEnding(page)) {
    const query = queryOf({ createdAt, after: page?.after ?? 0 }, ['createdAt', 'after']);
    pages.push(await client.askText('GET', pathOf(address, '/steps'), query));
    page = JSON.parse(pages.at(-1)!) as Page;
  }
  const { task, hidden } = page;
  const encryption = await encryptionOf(options);
  // An operator without the key still sees the timeline.
  const readable = (json: string, context: string): string => {
    try {
      return decrypted(encryption, json, () => context);
    } catch {
      return options.json
        ? json
        : JSON.stringify({ ...JSON.parse(json), encoding: undefined, data: '(encrypted)' });
    }
  };
  const stored = memberText(asked, 'input')!;
  const input = readable(
    options.input ? await withPayload(client, stored) : stored,
    contextOfMessage(task.asker, topicOfTarget(task.to)),
  );
  const texts = pages.flatMap((text) => itemTexts(memberText(text, 'steps')!));
  // A task may have many large events, so only those that get a section of their own are fetched.
  for (const [i, json] of texts.entries()) {
    const event = JSON.parse(json) as JsonEvent;
    const { n, kind, from, checkpoint } = event;
    const isCompared = isStopped(task) && !options.json && checkpoint?.name.startsWith(PROMPT);
    const whole =
      kind === 'done' || n === task.question || isCompared ? await withPayload(client, json) : json;
    texts[i] = readable(whole, contextOfEvent(from, fullKindOf(event), sealedAddressOf(event, address)));
  }
  if (options.json) {
    output.line(
      `{"task":${JSON.stringify(task)},"input":${input},"steps":[${texts}]${hidden ? ',"hidden":true' : ''}}`,
    );
    return Exit.ok;
  }
  const steps = texts.map((json) => ({ ...(JSON.parse(json) as JsonEvent), json }));
  const section = (title: string, text: string | undefined): void => {
    if (text)
      output.line(`\n${output.bold(title)}\n${escapeLines(text.trimEnd()).replace(/^(?=.)/gm, '  ')}`);
  };
  for (const line of columns(fieldsOf(task))) output.line(line);
  if (hidden) output.notice('flowbus: the payloads are hidden: your token may not read this mailbox');
  section(
    'models',
    tableOf(Object.entries(task.usage?.models ?? {}).map(([model, one]) => [model, showUsage(one)])),
  );
  if (input !== 'null') section('input', payloadIn(input));

  const last = steps.at(-1);
  // Only the last event has the whole error, and has it decrypted.
  const failure = last?.kind === 'failed' && !hidden ? (last.data as TaskFailure) : null;
  const differing = steps.find(({ n }) => n === eventOfStop(failure));
  const isListed = (event: JsonEvent): boolean =>
    event.kind !== 'text' && (options.all || event.kind !== 'child') && !isBookkeeping(event);
  const timeline = steps
    .filter((event) => event === differing || isListed(event))
    .map((event) => [
      `${event.n}`,
      timeOf(event.at),
      isCleanUp(event) ? 'clean-up' : event.kind,
      event.from,
      shortened(summaryOf(event, event.json)) + (event === differing ? '  <- the replay differs here' : ''),
    ]);
  section('timeline (UTC)', tableOf([['', timeOf(task.createdAt), 'asked', task.asker, ''], ...timeline]));
  const attempt = steps.slice(steps.map(({ kind }) => kind).lastIndexOf('begin') + 1);
  const written = attempt.filter(({ kind }) => kind === 'text');
  section('text', written.map(({ gap, json }) => (gap ? MISSING_TEXT : '') + payloadIn(json)).join(''));
  const limit = options.all ? Infinity : undefined;
  // The tree is found by addresses, which name the newest tasks.
  if (createdAt === undefined) {
    const run = await new RunReader(address).read(taskApiOf(client), () => limit, Date.now);
    section('run', tableOf(treeOf(run)));
    noteMissing('subtasks', new Set(run.missing), false, output);
    if (run.rows.some(({ kind, shown }) => kind === 'more' || shown === 0))
      output.notice('flowbus: --all shows every row of the run');
  }

  const question = steps.find(({ n }) => n === task.question);
  if (question !== undefined) {
    section('question', payloadIn(question.json));
    const command = `flowbus task answer ${escapeControl(shellWord(address))} --question ${question.n} <answer>`;
    output.notice(`flowbus: to answer: ${command}`);
  }
  if (last?.kind === 'done') section('result', payloadIn(last.json));
  if (failure) section('error', `${summaryOf(last!, last!.json)}\n${failure.stack ?? ''}`);
  if (differing?.usage) {
    const changes = await readChanges(sourceOf(steps, task.steps), address, differing, task.steps);
    if (typeof changes !== 'string')
      section(`difference from event ${differing.n}`, changes.map(showChange).join('\n'));
    else if (changes === 'not stored')
      output.notice('flowbus: with keepPrompts, this command also shows the text that differs');
  }
  return Exit.ok;
}

/** Serves the events that this command has already downloaded and decrypted. `last` is the number of the last one. */
function sourceOf(steps: readonly JsonEvent[], last: number): CallSource {
  return { api: (async () => ({ steps, after: last })) as TaskApi, download: async () => new Uint8Array() };
}

function showChange({ place, head, removed, added, tail }: Change): string {
  const side = (sign: string, text: string): string => `${head}${text}${tail}`.replace(/^/gm, `${sign} `);
  return `${place}\n${side('-', removed)}\n${side('+', added)}`;
}

/** Whether the record names a question or an end that the pages so far lack. */
function isEnding({ task, after }: Page): boolean {
  return after < task.steps && (task.endedAt ?? task.question) !== null;
}

function fieldsOf(task: TaskRecord): string[][] {
  const time = (ms: number | null): string | null => (ms === null ? null : `${timeOf(ms)} UTC`);
  const { id, address, state, to, asker, tenant = null, parent, conversation, worker, attempts } = task;
  const suspended =
    task.suspended === undefined ? null : `waits for ${showSuspension(task.suspended, Date.now())}`;
  const labels = showLabels(task.labels);
  const fields = {
    id,
    address,
    state,
    suspended,
    waiting: task.waiting ? showWaiting(task, Date.now()) : null,
    'key held by': task.waiting?.holder ?? null,
    to,
    asker,
    tenant,
    limit: showTenantLimit(task),
    host: showHost(task),
    order: task.replace?.order ?? null,
    'replaced by': task.replacedBy ?? null,
    'fork of': task.forkOf ? `${task.forkOf.address}, before event ${task.forkOf.before}` : null,
    'copy of': task.copyOf?.address ?? null,
    parent,
    conversation,
    after: task.after === null ? 'none, it starts over' : (task.after ?? null),
    labels,
    worker,
    attempts,
    'unread notes': task.unreadNotes ?? null,
  };
  const spent = { usage: task.usage?.calls ? showUsage(task.usage) : null, budget: showBudget(task) };
  return Object.entries({
    ...fields,
    ...spent,
    deadline: time(task.deadlineAt),
    ended: time(task.endedAt),
  }).flatMap(([name, value]) => (value === null ? [] : [[name, escapeControl(String(value))]]));
}

function tableOf(rows: readonly string[][]): string {
  return columns(rows.map((row) => row.map(escapeControl))).join('\n');
}

function shortened(text: string): string {
  return text.length > MAX_SUMMARY ? `${text.slice(0, MAX_SUMMARY)}…` : text;
}
