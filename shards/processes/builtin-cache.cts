/**
 * Runs first in a worker, and shortens its start.
 *
 * Node ships its own modules compiled. V8 accepts that code only while its flags have their defaults, and a
 * worker starts with `--max-semi-space-size`. The heap has read this flag by now, and keeps its limit.
 */
require('node:v8').setFlagsFromString('--max-semi-space-size=0');
