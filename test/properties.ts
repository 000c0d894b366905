/**
 * Makes property tests use their whole maximum length. By default fast-check builds lists of at most ten
 * items.
 */
import * as fc from 'fast-check';

fc.configureGlobal({ defaultSizeToMaxWhenMaxSpecified: true });
