/** `POST /v1/request/<agent>`: asks an agent, and answers with the payload of its reply. */
import { FlowbusError } from '../../../../lib/errors.js';
import { agentAddress, agentIdProblem } from '../../../../lib/topics/topic.js';
import { JsonText } from '../../../../lib/wire/json-text.js';
import { clientOfRequest } from '../client-of.js';
import { type AuthorisedCall, answer } from './answer.js';
import type { HttpApi } from './api.js';
import { type Reply, WIDEST_ADDRESS } from './open-requests.js';
import { admit, checkSent, laneOf, numberOf, optionText, readContent } from './publish.js';
import { badParameter, checkNames, fromPath } from './query.js';

/** Each parameter may also be given as the header `flowbus-<name>`. */
export const REQUEST_PARAMETERS = ['timeout', 'priority'] as const;

const DEFAULT_TIMEOUT = 5000;
/** Nothing is sent during the wait, so only this limit ends the wait of a dead client (ms). */
const MAX_TIMEOUT = 3_600_000;

export async function askAgent(call: AuthorisedCall, api: HttpApi): Promise<undefined> {
  const { req, res, query, rights } = call;
  api.context.limiter.charge(rights, 'messages', 1);
  const to = fromPath(call.rest);
  const problem = agentIdProblem(to);
  if (problem !== null) throw new FlowbusError('BAD_TOPIC', `The path must end with an agentId: ${problem}.`);
  const topic = agentAddress(to);
  admit(call, api, topic);
  checkNames(query, REQUEST_PARAMETERS);
  const ttl = numberOf(optionText(req, query, 'timeout')) ?? DEFAULT_TIMEOUT;
  if (ttl < 1 || ttl > MAX_TIMEOUT) throw badParameter('timeout', `must be 1 to ${MAX_TIMEOUT} milliseconds`);
  const options = { lane: laneOf(req, query), ttl, key: null, delay: null, retry: null, retain: false };

  const { content, pooled } = await readContent(call, api, topic, { ...options, ...WIDEST_ADDRESS });
  const ending = new AbortController();
  let replied: Promise<Reply | null>;
  try {
    api.streams.hold(call, (reason) => ending.abort(reason));
    ending.signal.throwIfAborted();
    const publisher = api.publishers.of(rights);
    replied = publisher.requests.ask(to, ttl, ending.signal, (address) => {
      const result = publisher.publish(topic, content[0], content[1], { ...content[2], ...address });
      if (result === 'UNKNOWN_AGENT')
        throw new FlowbusError(result, `${to} is not online. GET /v1/agents lists who is.`);
      checkSent(topic, result);
    });
  } catch (error) {
    pooled?.free();
    throw error;
  }
  const reply = await replied;
  if (reply !== null) await sendReply(call, api, reply);
  else if (!res.destroyed) throw ending.signal.reason;
}

async function sendReply(call: AuthorisedCall, api: HttpApi, reply: Reply): Promise<void> {
  const { data, encoding, payload, error } = reply;
  if (error !== undefined) throw new FlowbusError(error, `The reply of ${reply.from} cannot be unpacked.`);
  if (payload !== undefined) {
    const download = { ...call, rest: encodeURIComponent(payload.address), query: new URLSearchParams() };
    await api.downloads
      .serve(download)
      .finally(() => api.context.payloads.done(clientOfRequest(call.rights), payload.address));
  } else if (data instanceof JsonText) answer(call, 200, 'application/json', data.text);
  else if (encoding === 'base64')
    answer(call, 200, 'application/octet-stream', Buffer.from(String(data), encoding));
  else answer(call, 200, 'text/plain; charset=utf-8', String(data));
}
