/** A client that knows only docs/openapi.yaml, and checks each response against that file. */

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { connect } from 'node:net';
import { text as textOf } from 'node:stream/consumers';
import { Ajv2020 } from 'ajv/dist/2020.js';
import { parse } from 'yaml';
import { until } from '../support/until.js';
import type { Reachable } from './broker/node.js';

export type Json = ReturnType<typeof JSON.parse>;

export const read = (path: string): string =>
  readFileSync(new URL(`../../../${path}`, import.meta.url), 'utf8');

export const API: Json = parse(read('docs/openapi.yaml'));
/** openapi.test.ts calls the operations with these tags, and openapi-operators.test.ts calls all others. */
const APPLICATION_TAGS = ['tasks', 'schedules', 'messages', 'links'];

function resolved(node: Json): Json {
  if (node.$ref === undefined) return node;
  const [, ...keys] = node.$ref.split('/');
  return keys.reduce((parent: Json, key: string) => parent[key], API);
}

export interface Operation {
  readonly tag: string;
  readonly summary: string;
  readonly method: string;
  readonly path: string;
  /** It takes no token. */
  readonly isOpen: boolean;
  readonly parameters: Json[];
  readonly responses: Json;
}

export const OPERATIONS = new Map<string, Operation>(
  Object.entries<Json>(API.paths).flatMap(([path, { parameters: shared = [], ...methods }]) =>
    Object.entries<Json>(methods).map(
      ([method, { operationId, tags, summary, security, parameters = [], responses }]) => [
        operationId,
        {
          tag: tags[0],
          summary,
          method: method.toUpperCase(),
          path,
          isOpen: security?.length === 0,
          parameters: [...shared, ...parameters].map(resolved),
          responses,
        },
      ],
    ),
  ),
);

const IDS = [...OPERATIONS.keys()];
export const FOR_APPLICATIONS = IDS.filter((id) => APPLICATION_TAGS.includes(OPERATIONS.get(id)!.tag));
export const FOR_OPERATORS = IDS.filter((id) => !FOR_APPLICATIONS.includes(id));

/** Inlines the references, and forbids unknown fields. The parts of an `allOf` stay open, and their sum is closed. */
function closed(node: Json, isPart = false): Json {
  if (Array.isArray(node)) return node.map((item) => closed(item, isPart));
  if (typeof node !== 'object' || node === null) return node;
  const schema = resolved(node);
  const entries = Object.entries(schema).map(([key, value]) => [key, closed(value, key === 'allOf')]);
  const isClosed = !isPart && (schema.properties ?? schema.allOf) !== undefined;
  return {
    ...Object.fromEntries(entries),
    ...(isClosed && { type: schema.type ?? 'object', unevaluatedProperties: false }),
  };
}

const ajv = new Ajv2020({ validateFormats: false, allowUnionTypes: true, code: { optimize: false } });
const closedSchemas = new Map<Json, Json>();

export function assertValid(schema: Json, value: unknown): void {
  const open = resolved(schema);
  // Ajv compiles each object only once.
  if (!closedSchemas.has(open)) closedSchemas.set(open, closed(open));
  if (!ajv.validate(closedSchemas.get(open), value))
    assert.fail(`${JSON.stringify(value).slice(0, 2000)} breaks its schema: ${JSON.stringify(ajv.errors)}`);
}

/** Like many generated clients, this also sends the default of each parameter that has no value. */
function requestOf({ path, parameters }: Operation, values: Json): { target: string; headers: Headers } {
  const query = new URLSearchParams();
  const headers = new Headers();
  const unknown = Object.keys(values).filter((name) => !parameters.some((one) => one.name === name));
  assert.deepEqual(unknown, []);
  let filled = path;
  for (const { name, in: place, schema } of parameters) {
    const value = values[name] ?? resolved(schema).default;
    if (value === undefined) continue;
    if (place === 'path') filled = filled.replace(`{${name}}`, encodeURIComponent(value));
    else if (place === 'header') headers.set(name, value);
    else for (const item of [value].flat()) query.append(name, String(item));
  }
  return { target: `${filled}?${query}`, headers };
}

async function* eventsOf(response: Response, schema: Json): AsyncGenerator<Json> {
  let rest = '';
  for await (const chunk of response.body!.pipeThrough(new TextDecoderStream())) {
    const blocks = (rest + chunk).split('\n\n');
    rest = blocks.pop()!;
    for (const block of blocks) {
      const fields = Object.fromEntries([...block.matchAll(/^(\w+): (.*)$/gm)].map(([, ...pair]) => pair));
      if (fields.data === undefined) continue;
      const event = { ...fields, data: JSON.parse(fields.data) };
      assertValid(schema, event.data);
      yield event;
    }
  }
}

export function queryOf(id: string): string[] {
  return OPERATIONS.get(id)!.parameters.flatMap((one) => (one.in === 'query' ? one.name : []));
}

/** The words that may name a parameter, from these files of shards/serving/connections/http/ and from these operations. */
export function wordsOf(parsers: string[], ids: string[]): string[] {
  const source = parsers.map((name) => read(`shards/serving/connections/http/${name}.ts`)).join('\n');
  return [...new Set([...source.match(/(?<=')[a-z]\w*(?=')/g)!, ...ids.flatMap(queryOf)])].sort();
}

export class ApiClient {
  token: string | undefined;
  readonly #node: () => Reachable;
  readonly #succeeded = new Set<string>();

  constructor(node: () => Reachable) {
    this.#node = node;
  }

  /** Calls an operation, and checks the response against its description. A stream comes back as its events. */
  readonly call = async (id: string, status: number, values: Json = {}, payload?: Json): Promise<Json> => {
    const operation = OPERATIONS.get(id)!;
    const { method, responses } = operation;
    const { target, headers } = requestOf(operation, values);
    if (this.token !== undefined && !operation.isOpen) headers.set('authorization', `Bearer ${this.token}`);
    const isJson = payload?.constructor === Object;
    if (isJson) headers.set('content-type', 'application/json');
    const body = isJson ? JSON.stringify(payload) : payload;
    const response = await fetch(`http://127.0.0.1:${this.#node().address.port}${target}`, {
      method,
      headers,
      body,
    });
    if (response.status !== status) assert.fail(`${id} gave ${response.status}: ${await response.text()}`);
    if (status < 300) this.#succeeded.add(id);

    const described = resolved(responses[status] ?? responses.default);
    assert.ok(
      status in responses || described.description.includes(`| ${status} |`),
      `${id} lacks ${status}`,
    );
    for (const [name, header] of Object.entries(described.headers ?? {}))
      assert.ok(!resolved(header).required || response.headers.has(name), `${id} sent no ${name}`);
    const type = response.headers.get('content-type')?.split(';')[0];
    if (type === undefined) return assert.equal(described.content, undefined);
    const { schema } = described.content[type] ?? assert.fail(`${id} lacks ${type}`);
    if (type === 'text/event-stream') return eventsOf(response, schema);
    const value = await (type === 'application/json' ? response.json() : response.text());
    assertValid(schema, value);
    if (resolved(schema) === API.components.schemas.ErrorBody)
      assert.ok(described.description.includes(value.code), `${id} lacks ${value.code}`);
    return value;
  };

  /** Repeats an operation until `pick` finds something in its response, and returns that. */
  readonly find = async (id: string, values: Json, pick: (response: Json) => Json): Promise<Json> => {
    let response: Json;
    await until(
      () => `another response of ${id} than ${JSON.stringify(response)}`,
      async () => {
        response = await this.call(id, 200, values);
        return Boolean(pick(response));
      },
    );
    return pick(response);
  };

  /** Those of the operations that have had no successful call. */
  untested(ids: string[]): string[] {
    return ids.filter((id) => !this.#succeeded.has(id));
  }

  /**
   * Those of the words that the router accepts as parameters of an operation. `rest` fills its path. The router names
   * the first unknown parameter, and `_end` keeps each request from being carried out.
   */
  async accepted(id: string, words: string[], rest = 'x'): Promise<string[]> {
    const { method, path } = OPERATIONS.get(id)!;
    const start = `${method} ${path.replace(/{\w+}/, rest)}`;
    const requests = words.map((word) => `${start}?${word}=true&_end=1 HTTP/1.1\r\nHost: localhost\r\n`);
    // Thousands of requests are quick only if they are pipelined.
    const socket = connect(this.#node().address.port, '127.0.0.1');
    socket.write(`${requests.join('\r\n')}Connection: close\r\n\r\n`);
    const responses = await textOf(socket);
    assert.equal(responses.match(/^HTTP\/1.1 400/gm)?.length, words.length, id);
    const refused: string[] = responses.match(/\w+(?=\\" is unknown)/g) ?? [];
    return words.filter((word) => !refused.includes(word));
  }
}
