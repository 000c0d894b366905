// The suites of tests. SUITE names one, and `npm test` runs `quick`. test/README.md says what each holds.
if (process.env.LIKE) require('./test/support/other-system.cjs');

const CLEAN = ['leftovers', 'no-extra-certificates'];
const PRECOMPILED = [...CLEAN, 'support/precompiled'];
const FOR_CHAOS = [...PRECOMPILED, 'chaos/precompiled-helpers'];

// Mocha starts the files in this order, so the slowest come first.
const QUICK = [
  'simulation/*.test',
  'data-dirs/*.test',
  'integration/**/*.test',
  'unit/shards/**/*.test',
  'unit/!(shards)/**/*.test',
  'unit/*.test',
];

// The files of test/chaos/ that every change must pass. `.ci/run --release` runs all.
const MAIN_FAULTS = [
  'assured',
  'kill',
  'disk',
  'damage',
  'shutdown',
  'mesh-mailboxes',
  'partition',
  'standby',
  'takeover-log',
  'tasks',
  'task-load',
  'task-workers',
  'durable',
  'archive',
  'stored-once',
  'two-teams',
];

// The files whose long tests every change must pass: copies, votes, majorities, retiring, and the wire between nodes.
const CLUSTER = [
  'simulation/*.test',
  'unit/shards/cluster/**/*.test',
  'integration/tasks/cost.test',
  'unit/discovery/network/*.test',
];

// What depends most on the system.
const SYSTEMS = [
  'integration/broker/history.test',
  'integration/broker/retained.test',
  'integration/broker/lifecycle.test',
  'integration/tasks/work.test',
  'unit/shards/links/ring-links.test',
  'unit/shards/processes/builtin-cache.test',
  'unit/lib/config/*.test',
];

const NOT_LONG = { grep: '^(?!.*\\(long\\))', jobs: 3, hooks: [...PRECOMPILED, 'properties'] };
const ONLY_LONG = { fgrep: '(long)', jobs: 2, timeout: 300_000, hooks: [...PRECOMPILED, 'properties'] };

// A suite runs its `files` without those in `except`. `hooks` are modules of test/.
const SUITES = {
  quick: { files: QUICK, ...NOT_LONG },
  systems: { files: SYSTEMS, ...NOT_LONG },
  cluster: { files: CLUSTER, ...ONLY_LONG },
  long: {
    files: ['chaos/simulator.test', 'chaos/**/!(simulator).test', ...QUICK],
    except: CLUSTER,
    ...ONLY_LONG,
  },
  chaos: { files: ['chaos/**/*.test'], jobs: 2, hooks: FOR_CHAOS },
  faults: { files: MAIN_FAULTS.map((file) => `chaos/${file}.test`), jobs: 2, hooks: FOR_CHAOS },
  manual: { files: ['manual/**/*.test'], jobs: 2, hooks: CLEAN },
  package: {
    files: ['package/npm.package', 'package/**/!(npm).package'],
    jobs: 2,
    // npm may need the machine's extra certificates.
    hooks: ['leftovers', 'support/precompiled'],
  },
  // Its hooks are those of `package`, because npm installs the last release.
  upgrade: {
    files: ['upgrade/deploy.upgrade', 'upgrade/rolling.upgrade', 'upgrade/!(deploy|rolling).upgrade'],
    jobs: 2,
    hooks: ['leftovers', 'support/precompiled'],
  },
  browser: { files: ['browser/dashboard.browser', 'browser/**/!(dashboard).browser'], jobs: 2 },
  monitoring: { files: ['monitoring/**/*.test'], jobs: 2 },
  bench: { files: ['bench/**/*.bench'] },
  fuzz: { files: ['fuzz/**/*.fuzz'], timeout: 840_000, hooks: CLEAN },
  hosts: { files: ['hosts/*.hosts'], timeout: 120_000, hooks: CLEAN },
};

const name = process.env.SUITE ?? 'quick';
if (!Object.hasOwn(SUITES, name)) throw new Error(`SUITE must be one of ${Object.keys(SUITES).join(', ')}.`);
const { files, except = [], hooks = PRECOMPILED, ...options } = SUITES[name];
const timing = process.env.FILE_TIMES ? ['file-times'] : [];
const built = (pattern) => `dist/test/${pattern}.js`;

module.exports = {
  spec: files.map(built),
  ignore: except.map(built),
  require: [...hooks, ...timing].map((hook) => `./dist/test/${hook}.js`),
  parallel: 'jobs' in options,
  timeout: 60_000,
  'forbid-only': true,
  ...options,
};
