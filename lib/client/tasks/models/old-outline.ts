/**
 * Only for tasks that release 0.4.0 has begun. It ignored dates and times, so their handlers may read the clock outside
 * steps. This computes its digests of a request.
 */

import { digestOf } from '../digest.js';
import { isFromModel, itemsOf, schemaOf } from './identity.js';
import type { Json, ModelRequest } from './request.js';

/** What was masked before the stored digests were made, so it must not change. */
const SECRETS =
  /(:\/\/[^\s/:@]*:)[^\s/@]+(?=@)|([?&][\w-]*(?:key|token|secret|password|sig|signature)=)[^\s&"']+|(\bBearer (?=[a-z]*[\d_.-]+\w)|\bauthorization: ?Basic |\bapi-key: ?)[\w.~+/=-]+|((?:api.?key|authorization|password|secret|_token)["']?(?:: ?|=)["'])[^"']+/gi;

export interface Outline {
  readonly step: string;
  readonly format: string;
  readonly turn: number;
  readonly model: string;
  readonly userWithDates: string;
  readonly user: string;
  readonly system: string;
}

const PACKAGING = /^(type|role|cache_control|cachePoint|detail|annotations|status)$/;
const MONTH = '(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)[a-z]*';
const TIMES = new RegExp(
  [
    /\d{4}-\d\d-\d\d|\d\d?[/.]\d\d?[/.]\d{4}|T?\d\d?:\d\d(:\d\d(\.\d+)?)?(\s?[AP]M)?/.source,
    `((Mon|Tue|Wed|Thu|Fri|Sat|Sun)[a-z]*,? )?(${MONTH} \\d\\d?,?|\\d\\d? ${MONTH}) \\d{4}`,
  ].join('|'),
  'g',
);

const isSystem = (item: Json): boolean => item?.role === 'system' || item?.role === 'developer';
const isToolResult = ({ role, type, functionResponse, toolResult }: Json): boolean =>
  role === 'tool' ||
  (functionResponse ?? toolResult) !== undefined ||
  /(tool_result|_call_output)$/.test(type);

export function outlineOf({ json, model, format }: ModelRequest, step: string): Outline {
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

/** 0.4.0 has stored outages under this key. */
export function keyOf({ step, format, turn, model, userWithDates, system }: Outline): string {
  return digestOf([step, format, turn, model, userWithDates, system].join());
}

/** Dates in the instructions never count, and those in the user's messages only `withDates`. */
export function isAlike(then: Outline | undefined, now: Outline, withDates: boolean): boolean {
  const fields = ['turn', 'model', 'system', withDates ? 'userWithDates' : 'user'] as const;
  return fields.every((field) => then?.[field] === now[field]);
}

function fieldsOfAnswer(json: Json): string {
  const fields: string[] = [];
  JSON.stringify(schemaOf(json), (key, value) => {
    if (key === 'properties') fields.push(...Object.keys(value ?? {}));
    return value;
  });
  return fields.join(' ');
}
