/** The commands that install flowbus, read from the README and the manual, under each version of npm. */
import assert from 'node:assert/strict';
import { readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { Project, program, ROOT } from './project.js';
import { toolchain } from './toolchains.js';

/** Returns the first group of `pattern` in a page. */
function quoted(page: string, pattern: RegExp): string {
  return pattern.exec(readFileSync(join(ROOT, page), 'utf8'))?.[1] ?? assert.fail(`${page} lacks ${pattern}`);
}

const MANUAL = 'docs/guides/getting-started.md';
const START = quoted('README.md', /^(npm ci && npm start)\b/m);
const PACK = quoted(MANUAL, /^\| `flowbus` \|[^|]*\| `(.*?)`/m);
const FROM_ARCHIVE = quoted(MANUAL, /`(npm i \S*flowbus-[\d.]+\.tgz)`/);
const FROM_GIT = quoted(MANUAL, /^(npm i .*git\+file:\S+)/m);
const WORK = quoted('README.md', /^npx flowbus (work .*)/m);
const TASK_RUN = quoted('README.md', /^(npx flowbus task run .*)/m);
const DURABLE_TASK = quoted('README.md', /^## A durable task\n[\s\S]*?^```js\n([\s\S]*?)^```/m);

/** Each npm takes minutes. By default the image's test stands for npm 11, and the other tests for the machine's npm. */
const MAJORS = process.env.EVERY_NPM ? [11, 12] : [12];

for (const major of MAJORS) {
  describe(`npm ${major}`, function () {
    this.timeout(900_000);
    let checkout: Project;
    let project: Project;
    let env: NodeJS.ProcessEnv;

    before(() => {
      env = toolchain(major);
      checkout = new Project(env);
      checkout.copyCheckout();
      checkout.commit();
    });
    beforeEach(() => {
      project = new Project(env);
    });
    afterEach(() => project.remove());
    after(() => checkout?.remove());

    async function assertInstalled(): Promise<void> {
      project.write('main.mjs', program("import * as sdk from 'flowbus';"));
      const url = await project.serve('npx --no-install flowbus start');
      project.assertExchanges('main.mjs', url);
      await project.work(`${WORK} --url ${url}`);
      assert.equal(project.shell(`FLOWBUS_URL=${url} ${TASK_RUN}`), 'HELLO\n');
      project.write('app.mjs', DURABLE_TASK);
      assert.equal(project.shell(`FLOWBUS_URL=${url} node app.mjs`), 'Published: A short post on otters.\n');
      const { dependencies } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'));
      const lock = readFileSync(join(project.path, 'package-lock.json'), 'utf8');
      const found = new Set<string>();
      // Nested copies count too.
      for (const [path, { version }] of Object.entries<{ version: string }>(JSON.parse(lock).packages)) {
        const name = path.split('node_modules/').at(-1)!;
        if (name in dependencies) found.add(`${name}@${version}`);
      }
      assert.deepEqual(found, new Set(Object.entries(dependencies).map((pair) => pair.join('@'))));
    }

    it("runs the bus with the README's first command in a fresh clone, builds once, and changes no file", async () => {
      const [install, start] = START.split(' && ');
      checkout.shell(install);
      const builtAt = () => statSync(join(checkout.path, 'dist/stamp')).mtimeMs;
      const first = builtAt();
      const url = await checkout.serve(`${start} --`);
      assert.equal(builtAt(), first);
      checkout.write('dist/main.mjs', program("import * as sdk from 'flowbus';"));
      checkout.assertExchanges('dist/main.mjs', url);
      assert.equal(checkout.run('git', 'status', '--porcelain'), '');
    });

    it('then packs an archive, which installs with the tested version of each dependency', async () => {
      checkout.shell(PACK);
      project.shell(FROM_ARCHIVE.replace('/path/to', checkout.path));
      await assertInstalled();
    });

    it("installs from a git URL, and runs the README's tasks", async () => {
      project.shell(FROM_GIT.replace('/path/to/flowbus', checkout.path));
      await assertInstalled();
    });
  });
}
