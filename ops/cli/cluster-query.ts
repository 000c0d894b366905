/**
 * Helpers for commands that query the whole cluster over HTTP: paged lists, and nodes that did not answer.
 */
import type { Command } from 'commander';
import { FlowbusError } from '../../lib/errors.js';
import { showMissing } from '../../lib/telemetry/format.js';
import { CommandError, Exit } from './exit.js';
import { HttpClient } from './http-client.js';
import type { ClientOptions } from './options.js';
import type { Output } from './output.js';
import { escapeControl } from './text.js';

const PAGE = 500;
export const DEFAULT_LIMIT = 100;

export interface ListOptions extends ClientOptions {
  readonly limit?: number;
}

interface Page {
  readonly cursor: string | null;
  readonly missing?: readonly string[];
}

interface Listing<P extends Page, Item> {
  /** The plural name of the items, as in "no such dead letters". */
  readonly what: string;
  /** Advice that is printed for an empty list. */
  readonly hint?: string | undefined;
  readonly path: string;
  readonly query: URLSearchParams;
  readonly itemsOf: (page: P) => readonly Item[];
  readonly head: readonly string[];
  readonly row: (item: Item) => readonly string[];
  /** Returns the notes to print below the list. */
  readonly notes?: (items: readonly Item[]) => Iterable<string>;
}

/** A list that may lack items fails, or a script would take it for the whole. */
export async function list<P extends Page, Item>(
  { what, hint, path, query, itemsOf, head, row, notes }: Listing<P, Item>,
  options: ListOptions,
  output: Output,
): Promise<Exit> {
  const client = new HttpClient(options);
  const { limit = DEFAULT_LIMIT, json = false } = options;
  const items: Item[] = [];
  const missing = new Set<string>();
  let count = 0;
  let cursor: string | null = null;
  do {
    query.set('limit', String(Math.min(PAGE, limit - count)));
    if (cursor !== null) query.set('cursor', cursor);
    const page: P = await client.ask('GET', path, query);
    for (const item of itemsOf(page)) {
      count++;
      if (json) output.line(JSON.stringify(item));
      else items.push(item);
    }
    await output.taken();
    for (const name of page.missing ?? []) missing.add(name);
    cursor = page.cursor;
  } while (cursor !== null && count < limit);
  if (count === 0 && !json) output.notice(`flowbus: no such ${what}${hint ? `. ${hint}` : ''}`);
  if (items.length > 0) {
    output.table(head, items.map(row));
    for (const note of notes?.(items) ?? []) output.notice(`flowbus: ${note}`);
    if (cursor !== null) output.notice(`flowbus: there are more: --limit ${limit * 10}, or a filter`);
  }
  noteMissing(what, missing, json, output);
  return missing.size > 0 ? Exit.failed : Exit.ok;
}

export function noteMissing(what: string, missing: ReadonlySet<string>, json: boolean, output: Output): void {
  if (missing.size === 0) return;
  const text = `no answer from ${escapeControl(showMissing(missing))}: the ${what} there may be missing`;
  output.notice(json ? JSON.stringify({ event: 'missing', missing: [...missing] }) : `flowbus: ${text}`);
}

/** Returns a `catch` handler that replaces the remedy of NOT_FOUND, which is about HTTP paths. */
export function adviseOn(command: string, shows = 'which there are'): (error: unknown) => never {
  return (error) => {
    if (!(error instanceof FlowbusError) || error.code !== 'NOT_FOUND') throw error;
    const what = error.message.replace(/\.$/, '');
    throw new CommandError(Exit.failed, error.code, what, `"flowbus ${command}" shows ${shows}`);
  };
}

export function timeOf(ms: number): string {
  return new Date(ms).toISOString().slice(0, 19).replace('T', ' ');
}

/** Refuses --agent-id on a subcommand such as `dlq ls`, which does not connect as an agent. */
export function refuseAgentId(command: Command): void {
  const { parent } = command;
  if (parent?.parent?.getOptionValueSource('agentId') === 'cli')
    throw new FlowbusError(
      'BAD_OPTION',
      `--agent-id has no meaning for flowbus ${parent.name()} ${command.name()}`,
    );
}
