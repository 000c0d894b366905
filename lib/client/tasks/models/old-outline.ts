/**
 * Only for tasks that release 0.4.0 has begun. It ignored dates and times, so their handlers may read the clock outside
 * steps. This computes its digests of a request, and finds the outages that it has stored.
 */
import { utf8 } from '../../../wire/text.js';
import { digestOf } from '../digest.js';
import type { Durable } from '../durable/durable.js';
import { itemsOf, schemaOf } from './identity.js';
import type { Json } from './json.js';
import { repeatFailure } from './refusals.js';
import type { PaidRequest } from './request.js';
import type { Outline } from './stored-answer.js';

/** What was masked before the stored digests were made, so it must not change. */
const SECRETS =
  /(:\/\/[^\s/:@]*:)[^\s/@]+(?=@)|([?&][\w-]*(?:key|token|secret|password|sig|signature)=)[^\s&"']+|(\bBearer (?=[a-z]*[\d_.-]+\w)|\bauthorization: ?Basic |\bapi-key: ?)[\w.~+/=-]+|((?:api.?key|authorization|password|secret|_token)["']?(?:: ?|=)["'])[^"']+/gi;

const PACKAGING = /^(type|role|cache_control|cachePoint|detail|annotations|status)$/;
const MONTH = '(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)[a-z]*';
const TIMES = new RegExp(
  [
    /\d{4}-\d\d-\d\d|\d\d?[/.]\d\d?[/.]\d{4}|T?\d\d?:\d\d(:\d\d(\.\d+)?)?(\s?[AP]M)?/.source,
    `((Mon|Tue|Wed|Thu|Fri|Sat|Sun)[a-z]*,? )?(${MONTH} \\d\\d?,?|\\d\\d? ${MONTH}) \\d{4}`,
  ].join('|'),
  'g',
);

const OUTAGE = '{"error":{"message":"This call failed in an earlier run of the task."}}';

const isFromModel = (item: Json): boolean =>
  item?.role === 'assistant' || item?.role === 'model' || /(_call|reasoning|reference)$/.test(item?.type);
const isSystem = (item: Json): boolean => item?.role === 'system' || item?.role === 'developer';
const isToolResult = ({ role, type, functionResponse, toolResult }: Json): boolean =>
  role === 'tool' ||
  (functionResponse ?? toolResult) !== undefined ||
  /(tool_result|_call_output)$/.test(type);

export function outlineOf({ json, model, format }: PaidRequest, step: string): Outline {
  let turn = 0;
  const textOf = (value: Json): string => {
    if (typeof value === 'string') return `${value.trim()} `;
    if (typeof value !== 'object' || value === null) return value == null ? '' : `${value} `;
    if (isToolResult(value)) {
      turn++;
      return '';
    }
    let text = '';
    for (const key in value) if (!PACKAGING.test(key)) text += textOf(value[key]);
    return text;
  };
  const items = itemsOf(json);
  const user = textOf([
    json.previous_response_id,
    items.filter((one) => !isSystem(one) && !isFromModel(one)),
  ]);
  const instructions = [json.system, json.instructions, json.systemInstruction, items.filter(isSystem)];
  if (format.startsWith('embed')) instructions.push(json.dimensions);
  const system = digestOf((textOf(instructions) + fieldsOfAnswer(json)).replace(TIMES, ''));
  const [userWithDates, undated] = [
    digestOf(user),
    digestOf(user.replace(SECRETS, '$1$2$3$4***').replace(TIMES, '')),
  ];
  return { step, format, turn, model, userWithDates, user: undated, system };
}

/** The failure of this request in an earlier run, if the handler has acted on it. */
export async function outageOf(
  outline: Outline,
  { failures, replay }: Durable,
): Promise<Response | undefined> {
  const { step, format, turn, model, userWithDates, system } = outline;
  const outage = replay.old.outages.get(digestOf([step, format, turn, model, userWithDates, system].join()));
  if (!outage || !failures.dependentOf(outage.n) || !(await failures.throwsAgain(outage))) return undefined;
  return repeatFailure(outage, 'application/json', utf8(OUTAGE));
}

/** Dates in the instructions never count. Those in the user's messages count only while a candidate has the same. */
export function mostAlike<T extends { readonly origin: { readonly outline?: Outline | undefined } }>(
  candidates: readonly T[],
  now: Outline,
): T | undefined {
  const sameIn = (user: 'userWithDates' | 'user'): T | undefined =>
    candidates.find(({ origin: { outline } }) =>
      (['turn', 'model', 'system', user] as const).every((field) => outline?.[field] === now[field]),
    );
  return sameIn('userWithDates') ?? sameIn('user');
}

function fieldsOfAnswer(json: Json): string {
  const fields: string[] = [];
  JSON.stringify(schemaOf(json), (key, value) => {
    if (key === 'properties') fields.push(...Object.keys(value ?? {}));
    return value;
  });
  return fields.join(' ');
}
