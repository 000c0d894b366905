/**
 * Runs first in an engine, and shortens its start.
 *
 * Node ships its own modules compiled. V8 accepts that code only while its flags have their defaults, and an
 * engine starts with limits for its heap. The heap has read these flags by now, and keeps its limits.
 */
require('node:v8').setFlagsFromString('--max-semi-space-size=0');
require('node:v8').setFlagsFromString('--max-old-space-size=0');
