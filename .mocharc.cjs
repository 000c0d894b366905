// The suites of tests. SUITE names one, and `npm test` runs `quick`. test/README.md says what each holds.
const CLEAN = ['leftovers', 'no-extra-certificates'];
const PRECOMPILED = [...CLEAN, 'support/precompiled'];

// Mocha starts the files in this order, so the slowest come first.
const QUICK = [
  'simulation/*.test',
  'integration/**/*.test',
  'unit/shards/**/*.test',
  'unit/!(shards)/**/*.test',
  'unit/*.test',
];

// Files of test/chaos/ that only `.ci/run --release` runs. The other files there are the main faults.
const RELEASE_ONLY = `
  admin-rights announce archive-slow-move awaiting-handlers banner bridge budget by-need cli crowded deployment discovery
  door-names encryption exec five-nodes flow forecasts four-shards growth held-topics history-race hostile-clients
  issuers jobs large-copies large-tables last-values limits links many-groups mcp mesh mesh-worker
  names nodes payloads payloads-letters payloads-receive payloads-send payloads-stored payloads-web primary
  provider-rights public-keys readiness rebalance rebuild recovery-cli restarts retired-letters ring-race
  security-log shared-memory silent-workers simulator slow-reader stalled-node stragglers task-doors
  test-broker tls token-ends transfers turns waiting-jobs
`.match(/\S+/g);

// `hooks` are modules of test/.
const SUITES = {
  quick: { files: QUICK, grep: '^(?!.*\\(long\\))', jobs: 3, hooks: [...PRECOMPILED, 'properties'] },
  long: {
    files: ['chaos/simulator.test', 'chaos/**/!(simulator).test', ...QUICK],
    fgrep: '(long)',
    jobs: 2,
    timeout: 300_000,
    hooks: [...PRECOMPILED, 'properties'],
  },
  chaos: { files: ['chaos/**/*.test'], jobs: 2, hooks: [...PRECOMPILED, 'chaos/precompiled-helpers'] },
  manual: { files: ['manual/**/*.test'], jobs: 2, hooks: CLEAN },
  package: {
    files: ['package/npm.package', 'package/**/!(npm).package'],
    jobs: 2,
    // npm may need the machine's extra certificates.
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
const { files, hooks = PRECOMPILED, ...options } = SUITES[name];
const timing = process.env.FILE_TIMES ? ['file-times'] : [];

module.exports = {
  spec: files.map((pattern) => `dist/test/${pattern}.js`),
  ignore: process.env.MAIN_FAULTS_ONLY ? RELEASE_ONLY.map((file) => `dist/test/chaos/${file}.test.js`) : [],
  require: [...hooks, ...timing].map((hook) => `./dist/test/${hook}.js`),
  parallel: 'jobs' in options,
  timeout: 60_000,
  'forbid-only': true,
  ...options,
};
