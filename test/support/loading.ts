/** Counts what a new process loads for the SDK. The time of an import follows from that, and a count never fails by chance. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';

/** The entry point and its chunks. */
const MAX_FILES = 6;

/** Runs `code` in a new process in `cwd`. Returns the URLs of the files that it has loaded, and Node's own modules. */
export function loadedBy(cwd: string, code: string): { files: string[]; builtins: string[] } {
  const program = `
    const files = [];
    require('node:module').registerHooks({
      load: (url, context, next) => (url.startsWith('file:') && files.push(url), next(url, context)),
    });
    (async () => {
      ${code};
      const builtins = [...process.moduleLoadList];
      console.log(JSON.stringify({ files, builtins }));
    })();`;
  return JSON.parse(execFileSync(process.execPath, ['--eval', program], { cwd, encoding: 'utf8' }));
}

/** `import` and `require` of the package `name` must load the same few files, and keep the names of its classes. */
export function assertLoadsLittle(cwd: string, name: string): void {
  const checkNames = `for (const [key, value] of Object.entries(sdk))
    if (typeof value === 'function' && value.name !== key) throw new Error(key + ' is called ' + value.name)`;
  const [imported, required] = ['await import', 'require'].map((load) => {
    const { files, builtins } = loadedBy(cwd, `const sdk = ${load}('${name}'); ${checkNames}`);
    // An `import` of node:http loads Node's HTTP client too, which takes a quarter of the SDK's time.
    assert.ok(!builtins.some((one) => one.includes('undici')), `${load} has loaded undici`);
    return files.filter((url) => !/\/node_modules\/(ws|avsc|bufferutil|utf-8-validate)\//.test(url)).sort();
  });
  assert.ok(
    imported.length > 0 && imported.length <= MAX_FILES,
    `import has loaded ${imported.length} files`,
  );
  assert.deepEqual(imported, required);
}
