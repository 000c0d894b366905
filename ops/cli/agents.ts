import { type Command, Option } from 'commander';
import type { AgentRecord } from '../../lib/client/index.js';
import { FlowbusError } from '../../lib/errors.js';
import type { SlowAgent, SlowPage } from '../../lib/telemetry/slow-agents.js';
import { listActivity } from './activity.js';
import { note } from './client.js';
import { noteMissing } from './cluster-query.js';
import { EXIT_HELP, Exit, failureOf } from './exit.js';
import { HttpClient } from './http-client.js';
import { type ClientOptions, parseCount } from './options.js';
import type { Output } from './output.js';

interface AgentsOptions extends ClientOptions {
  readonly id?: string;
  readonly type?: string;
  readonly capability?: string[];
  readonly busy?: boolean;
  readonly free?: boolean;
  readonly online?: boolean;
  readonly offline?: boolean;
  readonly all?: boolean;
  readonly slow?: boolean;
  readonly limit?: number;
}

/** Records in one request. */
const PAGE = 500;
/** The table shows this many characters of a description. */
const MAX_DESCRIPTION = 100;

const EXAMPLES = `
With --id, the exit code is 1 if no such agent matches the other options. Scripts can test for an agent this way.

A second table lists what the agents offer. With --json, "offers" has each description and input schema in full.

Below the list, standard error names each slow agent, with the publishers and topics that it holds back.
With --json, the agent's record has the same facts in "slow". Make such an agent faster, or let it subscribe
with whenSlow "skip" or "latest". It then misses messages while it is slow, and holds back no publisher.
A token needs admin "read" to see slow agents.

With --slow, the list shows what each agent does, the worst first.
Below the list, standard error says why an agent is stuck, and how to release its jobs.

Examples:
  flowbus agents
  flowbus agents --slow
  flowbus agents --id worker-7 --online
  flowbus agents --capability ocr --capability german --free
  flowbus agents --all --json | jq -r .agentId
${EXIT_HELP}`;

/** The filters that brokers of every release understand. Throws BAD_OPTION. */
function queryOf(options: AgentsOptions): URLSearchParams {
  const { id, type, capability = [] } = options;
  if (Number(options.online ?? 0) + Number(options.offline ?? 0) + Number(options.all ?? 0) > 1) {
    throw new FlowbusError('BAD_OPTION', '--online, --offline and --all exclude each other');
  }
  if (options.busy && options.free)
    throw new FlowbusError('BAD_OPTION', '--busy and --free exclude each other');
  const query = new URLSearchParams({ limit: String(PAGE) });
  for (const [name, value] of Object.entries({ id, type, capability: capability.at(0) })) {
    // The broker takes an empty filter for none, and a script with an unset variable would find every agent.
    if (value === '') throw new FlowbusError('BAD_OPTION', `--${name} is empty`);
    if (value !== undefined) query.set(name, value);
  }
  // The directory remembers offline agents for a while. Show them only on request, or for a lookup by id.
  const everyone = options.all || (id !== undefined && !options.online && !options.offline);
  if (!everyone) query.set('online', String(!options.offline));
  return query;
}

/**
 * Reads the directory until it has more than `limit` records. It uses HTTP, because a connection with the token of
 * a running agent would replace that agent.
 */
async function findAgents(client: HttpClient, options: AgentsOptions): Promise<AgentRecord[]> {
  const { capability = [], busy, free, limit = Number.POSITIVE_INFINITY } = options;
  const query = queryOf(options);
  const isWanted = (record: AgentRecord): boolean =>
    capability.every((one) => record.capabilities.includes(one)) && !(record.busy ? free : busy);
  const found: AgentRecord[] = [];
  for (;;) {
    const page = await client.agents(query);
    found.push(...page.records.filter(isWanted));
    if (page.cursor === null || found.length > limit) return found;
    query.set('cursor', page.cursor);
  }
}

function row(record: AgentRecord): string[] {
  return [
    record.agentId,
    record.agentType,
    record.busy && record.state === 'online' ? 'busy' : record.state,
    record.node,
    String(record.shard),
    // Whole seconds are enough for a person.
    new Date(record.since / 1000).toISOString().slice(0, 19).replace('T', ' '),
    record.capabilities.join(','),
  ];
}

/** One row for each offer. `--json` shows the whole description and the schema. */
function offerRows({ agentId, offers = {} }: AgentRecord): string[][] {
  return Object.entries(offers).map(([capability, { description = '', input }]) => {
    const letters = [...description.trim().replace(/\s+/g, ' ')];
    const cut = letters.length > MAX_DESCRIPTION ? '…' : '';
    const shown = `${letters.slice(0, MAX_DESCRIPTION).join('')}${cut}`;
    return [agentId, capability || '(own mailbox)', input === undefined ? '-' : 'schema', shown];
  });
}

/** Fetches the slow agents of all nodes. A token may lack that right, so a failure is only a notice. */
async function slowAgents(client: HttpClient, options: AgentsOptions, output: Output): Promise<SlowPage> {
  try {
    const query = new URLSearchParams({ slow: 'true', limit: '1' });
    return await client.ask('GET', '/v1/agents', query);
  } catch (error) {
    const { code, what } = failureOf(error);
    const text = `slow agents are not shown: ${what}`;
    note(output, options.json === true, 'slow-unknown', { code }, text);
    return { slow: [], missing: [] };
  }
}

/** `a, b and 3 more` */
function listed(names: readonly string[], more: number): string {
  return more === 0 ? names.join(', ') : `${names.join(', ')} and ${more} more`;
}

/** `logger is slow and holds back robot-1 (sensor.temp); 3300 KiB wait for it` */
export function describeSlow({ agentId, state, waiting, holds, moreHeld }: SlowAgent): string {
  const held = holds.map(({ agentId: id, topics, moreTopics }) => `${id} (${listed(topics, moreTopics)})`);
  const does =
    state === 'stuck' ? 'stuck and loses messages' : `slow and holds back ${listed(held, moreHeld)}`;
  return `${agentId} is ${does}; ${Math.ceil(waiting / 1024)} KiB wait for it`;
}

function withSlow(record: AgentRecord, slow: readonly SlowAgent[]): object {
  const found = slow.find(({ agentId, node }) => agentId === record.agentId && node === record.node);
  if (found === undefined) return record;
  const { state, waiting, holds, moreHeld } = found;
  return { ...record, slow: { state, waiting, holds, moreHeld } };
}

async function agents(options: AgentsOptions, output: Output): Promise<Exit> {
  const { json = false } = options;
  const client = new HttpClient(options);
  const found = await findAgents(client, options);
  const { slow, missing } = await slowAgents(client, options, output);
  const records = found.slice(0, options.limit);
  if (json) for (const record of records) output.line(JSON.stringify(withSlow(record, slow)));
  else if (records.length === 0) output.notice('flowbus: no such agents');
  else
    output.table(
      ['AGENT', 'TYPE', 'STATE', 'NODE', 'SHARD', 'SINCE (UTC)', 'CAPABILITIES'],
      records.map(row),
    );
  const offers = json ? [] : records.flatMap(offerRows);
  if (offers.length > 0) {
    output.line('');
    output.table(['AGENT', 'OFFERS', 'INPUT', 'DESCRIPTION'], offers);
  }
  if (found.length > records.length)
    note(output, json, 'more', { limit: options.limit }, 'there are more agents: raise --limit');
  for (const one of slow) note(output, json, 'slow', one, describeSlow(one));
  noteMissing('slow agents', new Set(missing), json, output);
  return options.id !== undefined && records.length === 0 ? Exit.failed : Exit.ok;
}

export function addAgents(program: Command, output: Output, done: (exit: Exit) => void): void {
  program
    .command('agents')
    .summary('list the agents that are online')
    .description('List agents with their type, state, location and capabilities, and name the slow ones.')
    .option('--id <id>', 'only this agent')
    .option('--type <type>', 'only agents of this type')
    .option(
      '--capability <name>',
      'only agents with this capability; repeat it to require several',
      (name: string, before: string[] = []) => [...before, name],
    )
    .option('--busy', 'only agents that say they are busy')
    .option('--free', 'only agents that are not busy')
    .option('--online', 'only online agents (default, except with --id)')
    .option('--offline', 'only suspect or offline agents')
    .option('--all', 'both online and offline agents')
    .addOption(
      new Option('--slow', 'show activity, and sort by trouble').conflicts([
        'id',
        'type',
        'capability',
        'busy',
        'free',
        'online',
        'offline',
        'all',
      ]),
    )
    .addOption(
      new Option('--limit <number>', 'at most this many (default: all, or 100 with --slow)').argParser(
        parseCount,
      ),
    )
    .addHelpText('after', EXAMPLES)
    .action(async (_options: unknown, command: Command) => {
      const options = command.optsWithGlobals<AgentsOptions>();
      done(await (options.slow ? listActivity : agents)(options, output));
    });
}
