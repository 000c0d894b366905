/** Parsers for command line flags, and the flags that several scenarios share. */
import { existsSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { InvalidArgumentError, Option } from 'commander';
import { GATED_SCENARIOS, LAST_RELEASE } from './gate.js';
import { MIN_PAYLOAD } from './roles/payload.js';

const MAX_PAYLOAD = 60_000;
export const MAX_SHARDS = 60;
/** A day. */
const MAX_MINUTES = 1440;

export function integer(min: number, max: number): (text: string) => number {
  return (text) => {
    const value = /^\d{1,12}$/.test(text) ? Number(text) : Number.NaN;
    if (value >= min && value <= max) return value;
    throw new InvalidArgumentError(`It must be a whole number from ${min} to ${max}.`);
  };
}

export function integers(min: number, max: number): (text: string) => number[] {
  return (text) => text.split(',').map((part) => integer(min, max)(part));
}

/** Parses a comma-separated list of names from `known`. */
export function names<T extends string>(known: readonly T[]): (text: string) => T[] {
  return (text) =>
    text.split(',').map((part) => {
      const name = known.find((one) => one === part);
      if (name === undefined) throw new InvalidArgumentError(`It must be a list of ${known.join(', ')}.`);
      return name;
    });
}

export function seconds(min: number): (text: string) => number {
  return (text) => {
    const value = /^\d{1,6}(\.\d{1,6})?$/.test(text) ? Number(text) : Number.NaN;
    if (value >= min && value <= 86_400) return value;
    throw new InvalidArgumentError(`It must be seconds, from ${min} to 86,400.`);
  };
}

export function minutes(text: string): number {
  const value = /^\d{1,5}(\.\d{1,6})?$/.test(text) ? Number(text) : Number.NaN;
  if (value > 0 && value <= MAX_MINUTES) return value;
  throw new InvalidArgumentError(`It must be minutes, more than 0 and at most ${MAX_MINUTES}.`);
}

export function runsFlag(): Option {
  return new Option('--runs <n>', 'runs of each case, each with new processes')
    .argParser(integer(1, 1000))
    .default(5);
}

/** Flags of every scenario. A scenario's own flag of the same name replaces the common one. */
export function commonFlags(): Option[] {
  return [
    runsFlag(),
    new Option('--seconds <s>', "measured time of one run (default: the scenario's own)").argParser(
      seconds(0.05),
    ),
    new Option('--warmup <s>', "unmeasured time before each run (default: the scenario's own)").argParser(
      seconds(0),
    ),
    new Option('--shards <n>', 'the most shards of the broker (default: one per core)').argParser(
      integer(1, MAX_SHARDS),
    ),
    new Option('--min-shards <n>', "shards that always run (default: the broker's own)").argParser(
      integer(1, MAX_SHARDS),
    ),
  ];
}

export function gateFlags(): Option[] {
  const forBoth = commonFlags().filter(({ long }) => ['--seconds', '--warmup', '--shards'].includes(long!));
  return [
    new Option('--base <commit>', 'the commit to compare the working tree with').default(
      LAST_RELEASE,
      `${LAST_RELEASE}, the last release`,
    ),
    new Option('--tolerance <percent>', 'how much worse a figure may be')
      .argParser(integer(0, 1_000_000))
      .default(10),
    new Option('--pairs <n>', 'runs of each side, taken in turn').argParser(integer(1, 100)).default(4),
    new Option('--only <scenario>', 'measure only this scenario').choices(GATED_SCENARIOS),
    ...forBoth,
  ];
}

export function baseFlag(): Option {
  return new Option('--base <folder>', 'another built checkout to compare with').argParser((path) => {
    if (existsSync(join(path, 'dist/bench/scenarios/tasks.js'))) return resolve(path);
    throw new InvalidArgumentError('It must be a built checkout of flowbus that has tasks.');
  });
}

export function natsServersFlag(): Option {
  return new Option(
    '--nats-servers <paths>',
    'nats-server programs to measure besides the one on the PATH',
  ).argParser(
    // A server starts in a folder of its own.
    (text) => text.split(',').map((path) => resolve(path)),
  );
}

export function idleAgentsFlag(): Option {
  return new Option('--idle-agents <n>', 'further agents that are connected meanwhile')
    .argParser(integer(0, 1_000_000))
    .default(0);
}

export function payloadFlag(most = MAX_PAYLOAD): Option {
  return new Option('--payload <bytes>', 'size of the messages')
    .argParser(integer(MIN_PAYLOAD, most))
    .default(64);
}

/** One case for each size. */
export function payloadsFlag(): Option {
  return new Option('--payload <list>', 'sizes of the messages in bytes, a case for each')
    .argParser(integers(MIN_PAYLOAD, MAX_PAYLOAD))
    .default([64], '64');
}
