/**
 * Makes Node.js on Linux look like macOS (`LIKE=darwin`) or Windows (`LIKE=win32`), in this process and its children.
 * The kernel and the native add-ons stay those of Linux, so this proves nothing about kqueue or APFS.
 *
 * This is JavaScript, so that `--require` can load it before the first build.
 */
const children = require('node:child_process');
const fs = require('node:fs');
const { syncBuiltinESMExports } = require('node:module');
const net = require('node:net');
const os = require('node:os');

const system = process.env.LIKE;
const LOADERS = /node_modules\/(koffi|@koromix|esbuild|@typescript|npm)\//;
const LINUX_FILES = /^\/(proc|sys|dev\/shm|dev\/full)(\/|$)/;
const FILE_CALLS =
  'access exists lstat mkdir mkdtemp open readdir readFile readlink realpath rm stat statfs writeFile';
/** Nothing can be created there, not even by root. */
const NOWHERE = '/proc/absent';

/** The loaders of native code must see the truth, or they would look for another binary. */
function isForLoader() {
  const { prepareStackTrace, stackTraceLimit } = Error;
  Error.stackTraceLimit = 12;
  Error.prepareStackTrace = (_, calls) => calls.map((call) => call.getFileName()).join();
  const { stack } = new Error();
  Object.assign(Error, { prepareStackTrace, stackTraceLimit });
  return LOADERS.test(stack);
}

/** Lets a function find nothing at the paths that match `pattern`. */
function hide(owner, name, pattern) {
  if (owner[name] === undefined) return;
  owner[name] = new Proxy(owner[name], {
    apply(call, self, [path, ...rest]) {
      const isHidden = typeof path === 'string' && pattern.test(path) && !isForLoader();
      return call.call(self, isHidden ? `${NOWHERE}/${path}` : path, ...rest);
    },
  });
}

function hidePrograms(pattern) {
  for (const name of ['spawn', 'spawnSync', 'execFile', 'execFileSync']) hide(children, name, pattern);
}

function hideLinux() {
  Object.defineProperty(process, 'platform', { get: () => (isForLoader() ? 'linux' : system) });
  for (const name of FILE_CALLS.split(' ')) {
    hide(fs, name, LINUX_FILES);
    hide(fs, `${name}Sync`, LINUX_FILES);
    hide(fs.promises, name, LINUX_FILES);
  }
}

/** Lets a server fail with `code` when it listens on a Unix socket whose path `isRefused`. */
function refuseSockets(code, isRefused) {
  const { listen } = net.Server.prototype;
  net.Server.prototype.listen = function (...args) {
    const path = typeof args[0] === 'string' && Number.isNaN(Number(args[0])) ? args[0] : args[0]?.path;
    if (!path || !isRefused(path)) return listen.apply(this, args);
    const error = Object.assign(new Error(`listen ${code}: ${path}`), { code, syscall: 'listen' });
    process.nextTick(() => this.emit('error', error));
    return this;
  };
}

/** The temporary folder of macOS has a path of 48 bytes, and lies behind a symbolic link. */
function moveTemporaryFolder() {
  const link = `/tmp/like-macos-${process.getuid()}-`.padEnd(48, 'x');
  fs.mkdirSync(`${link}-real`, { recursive: true });
  try {
    fs.symlinkSync(`${link}-real`, link);
  } catch (error) {
    if (error.code !== 'EEXIST') throw error;
  }
  process.env.TMPDIR = process.env.LIKE_TMP = `${link}/`;
}

function imitateMac() {
  // Caches do not count as free, so a Mac in use reports little.
  os.freemem = () => 100 * 2 ** 20;
  refuseSockets('EINVAL', (path) => Buffer.byteLength(path) > 103);
  // Apple's programs of these names take other options.
  hidePrograms(/(^|\/)(openssl|script)$/);
  // A child keeps the folder that its test has chosen.
  if (!process.env.LIKE_TMP) moveTemporaryFolder();
}

function imitateWindows() {
  refuseSockets('EACCES', () => true);
  hidePrograms(/(^|\/)sh$/);
  process.getuid = undefined;
}

const imitate = { darwin: imitateMac, win32: imitateWindows }[system];
if (imitate === undefined) throw new Error(`LIKE must be darwin or win32, not ${system}.`);
if (os.type() !== 'Linux') throw new Error('Only Linux can imitate another system. Unset LIKE.');
hideLinux();
imitate();
syncBuiltinESMExports();

const { NODE_OPTIONS = '' } = process.env;
if (!NODE_OPTIONS.includes(__filename))
  process.env.NODE_OPTIONS = `${NODE_OPTIONS} --require ${JSON.stringify(__filename)}`;
