// The suites of tests. SUITE names one, and `npm test` runs `quick`. test/README.md says what each holds.
if (process.env.LIKE) require('./test/support/other-system.cjs');

const CLEAN = ['leftovers', 'no-extra-certificates'];
const PRECOMPILED = [...CLEAN, 'support/precompiled'];
// npm may need the machine's extra certificates.
const FOR_NPM = ['leftovers', 'support/precompiled'];
const FOR_CHAOS = [...PRECOMPILED, 'chaos/precompiled-helpers'];

// One file of test/integration/ for each way into the broker: the SDK, JSON, HTTP and the command line.
const DOORS = [
  'integration/tasks/asking.test',
  'integration/tasks/http.test',
  'integration/broker/messages.test',
  'integration/broker/json-mailboxes.test',
  'integration/cli/task.test',
];

// Mocha starts the files in this order, so the slowest come first.
const QUICK = [
  'data-dirs/*.test',
  'simulation/*.test',
  ...DOORS,
  'unit/shards/**/*.test',
  'unit/!(shards)/**/*.test',
  'unit/*.test',
];
const INTEGRATION = ['integration/tasks/*.test', 'integration/*.test', 'integration/!(tasks)/**/*.test'];

// The files of test/chaos/ that every change must pass.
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
  'reused-names',
  'kept-memory',
  'two-teams',
].map((file) => `chaos/${file}.test`);

// The files whose long tests every change must pass: copies, votes, majorities, retiring, and the wire between nodes.
const CLUSTER = [
  'simulation/*.test',
  'unit/shards/serving/cluster/**/*.test',
  'integration/tasks/cost.test',
  'unit/discovery/network/*.test',
];

// What depends most on the system.
const SYSTEMS = [
  'integration/broker/history.test',
  'integration/broker/retained.test',
  'integration/broker/lifecycle.test',
  'integration/tasks/work.test',
  'unit/shards/base/links/ring-links.test',
  'unit/shards/primary/processes/builtin-cache.test',
  'unit/lib/config/*.test',
];

const ALL_CHAOS = ['chaos/**/*.test'];
const SIMULATOR = ['chaos/simulator.test'];
const BROWSER = ['browser/dashboard.browser', 'browser/**/!(dashboard).browser'];

const NOT_LONG = { grep: '^(?!.*\\(long\\))', jobs: 3, hooks: [...PRECOMPILED, 'properties'] };
const ONLY_LONG = { fgrep: '(long)', jobs: 2, timeout: 300_000, hooks: [...PRECOMPILED, 'properties'] };
const USUAL_FAULTS = { grep: '^(?!.*\\((alone|long)\\))', jobs: 2, hooks: FOR_CHAOS };

// A suite runs its `files` without those in `except`. `hooks` are modules of test/.
const SUITES = {
  quick: { files: QUICK, ...NOT_LONG },
  integration: { files: INTEGRATION, except: DOORS, ...NOT_LONG },
  systems: { files: SYSTEMS, ...NOT_LONG },
  cluster: { files: CLUSTER, ...ONLY_LONG },
  long: {
    files: [...ALL_CHAOS, ...INTEGRATION, ...QUICK.filter((file) => !DOORS.includes(file))],
    except: [...CLUSTER, ...SIMULATOR],
    ...ONLY_LONG,
  },
  seeds: { files: SIMULATOR, grep: '^(?!.*the relapse)', hooks: FOR_CHAOS },
  relapses: { files: SIMULATOR, fgrep: 'the relapse', hooks: FOR_CHAOS },
  faults: { files: MAIN_FAULTS, ...USUAL_FAULTS },
  'chaos-1': { files: ['chaos/**/[a-f]*.test'], except: MAIN_FAULTS, ...USUAL_FAULTS },
  'chaos-2': { files: ['chaos/**/[g-o]*.test'], except: MAIN_FAULTS, ...USUAL_FAULTS },
  'chaos-3': { files: ['chaos/**/[!a-o]*.test'], except: MAIN_FAULTS, ...USUAL_FAULTS },
  alone: { files: ALL_CHAOS, fgrep: '(alone)', hooks: FOR_CHAOS },
  // For runs by hand. It repeats the tests of chaos/ that the suites above have.
  chaos: { files: ALL_CHAOS, jobs: 2, hooks: FOR_CHAOS },
  manual: { files: ['manual/**/*.test'], jobs: 2, hooks: CLEAN },
  package: {
    files: ['package/npm.package', 'package/**/!(npm).package'],
    jobs: 2,
    hooks: FOR_NPM,
  },
  upgrade: {
    files: ['upgrade/deploy.upgrade', 'upgrade/rolling.upgrade', 'upgrade/!(deploy|rolling).upgrade'],
    jobs: 2,
    hooks: FOR_NPM,
  },
  browser: { files: BROWSER, grep: '^(?!.*\\(alone\\))', jobs: 2 },
  'browser-alone': { files: BROWSER, fgrep: '(alone)' },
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
