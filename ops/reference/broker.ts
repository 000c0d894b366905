/** The tables of settings, metrics and error codes, from the declarations that the broker itself reads. */
import { CONFIG_KEYS } from '../../lib/config/index.js';
import { ERRORS, type ErrorEntry, type ErrorSource } from '../../lib/error-codes.js';
import { SharedTelemetry, TELEMETRY_BYTES } from '../../shards/base/telemetry/block.js';
import { MetricsPage } from '../../shards/base/telemetry/prometheus.js';
import { blocks, code, plain, table } from './markdown.js';

/** The page explains sizes and durations once, so a row needs only their range. */
const AROUND_A_RANGE = /^a (size|duration|whole number) from |, such as (65536 or 64KiB|500ms or 5s)$/g;
const METRIC_HELP = /^# HELP (\S+) (.*)\n# TYPE \S+ (\S+)$/gm;

const ERROR_HEADINGS: Readonly<Record<ErrorSource, string>> = {
  client: 'Errors from the SDK',
  wire: 'Errors from the broker',
  goaway: 'Reasons for closing a connection',
  start: 'Errors at start-up',
  http: 'Errors over HTTP',
};

export function settings(): string {
  return table(
    ['setting', 'default', 'must be', 'what it is'],
    CONFIG_KEYS.map(({ name, fallbackText, kind, description }) => [
      code(name),
      fallbackText,
      plain(kind.allowed.replace(AROUND_A_RANGE, '')),
      plain(description),
    ]),
  );
}

/** Renders the real metrics page, and takes the names and help texts from it. */
export async function metrics(): Promise<string> {
  const telemetry = new SharedTelemetry(new ArrayBuffer(TELEMETRY_BYTES), 0, ['0']);
  const { body } = await new MetricsPage(telemetry).render();
  return table(
    ['metric', 'kind', 'what it is'],
    Array.from(body.matchAll(METRIC_HELP), ([, name, help, kind]) => [code(name), kind, help]),
  );
}

function traitsOf({ fatal, retriable, httpStatus }: ErrorEntry): string {
  return [fatal && 'fatal', retriable && 'retriable', httpStatus].filter(Boolean).join(', ');
}

export function errors(): string {
  return blocks(
    Object.entries(ERROR_HEADINGS).flatMap(([source, heading]) => [
      `## ${heading}`,
      table(
        ['code', 'problem and remedy', 'traits'],
        Object.entries(ERRORS)
          .filter(([, { where }]) => where === source)
          .map(([name, entry]) => [name, plain(`${entry.summary} ${entry.remedy}`), traitsOf(entry)]),
      ),
    ]),
  );
}
