/** Translates the JSON protocol's operations on tasks into calls, and their answers back. See "Tasks" in docs/json.md. */
import { randomUUID } from 'node:crypto';
import { askCallFrom, eventCallFrom, readCallFrom } from '../../../lib/wire/calls/rules.js';
import { type ClientCall, withBehalf } from '../../../lib/wire/client-call.js';
import { Fields } from '../../../lib/wire/fields.js';
import type { JsonAnswer, JsonPayload, JsonTaskOp } from '../../../lib/wire/json.js';
import { unpackPieces } from '../../../lib/wire/pieces.js';
import { isService, SERVICE_PARSERS, type ServiceName } from '../../../lib/wire/service.js';
import type { Body, TaskAnswer } from '../../../lib/wire/task.js';
import { generatedId } from '../../../lib/wire/task-ids.js';
import { jsonPieceCallFrom, listCallFrom, signatureFrom } from '../../../lib/wire/task-parser.js';
import { bodyAsJson, eventsAsJson } from '../../stored/payloads/json-content.js';
import type { OpenCall } from './client-calls.js';
import { binaryMessage } from './json-message.js';
import type { WaitingMessage } from './moved-socket.js';
import { digestOfUpload, type Upload } from './uploads.js';

/** `body` is the operation's payload. `lane` is the default of the connection. Throws BAD_JSON. */
export function openCallOf(
  operation: JsonTaskOp,
  body: Body | undefined,
  lane: number,
  send: (answer: JsonAnswer) => void,
): OpenCall {
  const { op, ref, text, isBinary, given, payload } = operation;
  const madeUp = madeUpFor(operation);
  const isUploaded = typeof payload === 'string';
  const onCancel = op === 'onCancel' || given.onCancel;
  const fields = { ...given, ...madeUp, to: targetOf(operation), lane: operation.lane ?? lane, onCancel };
  const f = new Fields(op === 'tasks' ? { ...given, filter: fields } : fields, 'BAD_JSON', op);
  const call = withBehalf(callOf(op, body, f), f);
  const asInput = (after: number | undefined): WaitingMessage => {
    const line = after === undefined ? text : JSON.stringify({ ...given, after });
    const data = isBinary ? binaryMessage(line, (payload as JsonPayload).bytes) : Buffer.from(line);
    return { data, binary: isBinary };
  };
  return {
    call,
    reference: ref,
    owesParts: true,
    size: text.length + (isUploaded || isBinary ? body!.data.length : 0),
    asInput: madeUp === null && !isUploaded ? asInput : null,
    answer: (whole) => {
      const [json, answer] = asJson(call, whole, ref || undefined);
      send(json);
      return answer;
    },
    page: (page) => send({ op: 'tasks', ref: ref || undefined, ...page }),
    result: (result) => send({ op: op as ServiceName, ref: ref || undefined, ...result }),
    pieces: (packed) => {
      for (const piece of unpackPieces(packed))
        send({ op: 'piece', ref: ref || undefined, ...bodyAsJson(piece, '') });
    },
  };
}

/** Adds the digest of the payload to an operation in which a name stands for it. An id that follows from the payload needs none. */
export function withDigest(operation: JsonTaskOp, upload: Upload | undefined): JsonTaskOp {
  const { op, given } = operation;
  const isChild =
    (op === 'task' || op === 'onCancel') && given.parent != null && given.id != null && given.digest !== null;
  const isNamedEvent = op === 'step' && (given.token != null || given.kind === 'question');
  if (upload === undefined || !(isChild || isNamedEvent || op === 'share')) return operation;
  return { ...operation, given: { ...given, digest: digestOfUpload(upload) ?? given.digest } };
}

/** The name that the client has left to the broker, if any. */
function madeUpFor({ op, given }: JsonTaskOp): object | null {
  const name = op === 'task' ? 'id' : op === 'step' && given.kind === 'begin' ? 'run' : null;
  if (name === null || (given[name] ?? null) !== null) return null;
  return { [name]: name === 'id' ? generatedId() : randomUUID() };
}

/** Turns an agentId or `{ capability }` into the name of its mailbox. */
function targetOf({ op, given }: JsonTaskOp): string | undefined {
  const to = given.to ?? null;
  if (typeof to === 'string') return `agent:${to}`;
  if (to === null && op !== 'task' && op !== 'onCancel') return undefined;
  const capability = (to as { capability?: unknown } | null)?.capability;
  if (typeof capability === 'string') return `capability:${capability}`;
  return new Fields(given, 'BAD_JSON', op).refuse('to', 'an agentId, or an object with a capability');
}

function callOf(op: JsonTaskOp['op'], payload: Body | undefined, f: Fields): ClientCall {
  if (op === 'tasks') return listCallFrom(f);
  if (op === 'read') return readCallFrom(f);
  if (op === 'unfollow') return { call: op };
  const body = payload && { ...payload, signature: signatureFrom(f) };
  if (isService(op)) return SERVICE_PARSERS[op](f, body);
  if (op === 'piece') return jsonPieceCallFrom(f, body);
  return op === 'step' ? eventCallFrom(f, body) : askCallFrom(f, body ?? f.refuse('data', 'given'));
}

/** A page of packed events may end early. Then so does the read. */
function asJson(call: ClientCall, answer: TaskAnswer, ref: number | undefined): [JsonAnswer, TaskAnswer] {
  const { task, after, input, timeLeft, onDemand, isRepeat: duplicate } = answer;
  if (call.call === 'ask') return [{ op: call.onCancel ? 'onCancel' : 'task', ref, task, duplicate }, answer];
  if (call.call === 'step') {
    const { kind, run, brief } = call;
    const receipt = { op: 'step', ref, n: after, onDemand, duplicate } as const;
    return [brief ? receipt : { ...receipt, task, kind, run, timeLeft }, answer];
  }
  const page = eventsAsJson(answer);
  const more = page.after === after ? answer.more : undefined;
  return [
    { op: 'read', ref, task, ...page, more, input: input && bodyAsJson(input, task.to) },
    more === answer.more ? answer : { ...answer, more },
  ];
}
