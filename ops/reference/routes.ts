/** The table of HTTP routes. The OpenAPI description says what each does, and the router which right it needs. */
import { readFileSync } from 'node:fs';
import { parse } from 'yaml';
import { type HttpRoute, ROUTES } from '../../shards/serving/connections/http/routes.js';
import { OPS_ROUTES } from '../routes.js';
import { code, table } from './markdown.js';

interface Operation {
  readonly summary: string;
  /** OpenAPI gives all methods of a path one name for its parameter. This is the path with a better name. */
  readonly 'x-path'?: string;
}

/** The router and OpenAPI write the variable parts of a path differently. */
const shapeOf = (path: string): string => path.replace(/:\w+|\*|\{\w+\}/g, '?');

function needsOf(path: string): HttpRoute['needs'] {
  const route = [...ROUTES, ...OPS_ROUTES].find((one) => shapeOf(one.path) === shapeOf(path));
  if (route === undefined) throw new Error(`docs/openapi.yaml describes ${path}, which no route serves`);
  return route.needs;
}

export function routes(): string {
  const text = readFileSync(new URL('../../../docs/openapi.yaml', import.meta.url), 'utf8');
  const paths: Record<string, Record<string, Operation>> = parse(text).paths;
  return table(
    ['method', 'path', 'needs', 'does'],
    Object.entries(paths).flatMap(([path, { parameters: _, ...operations }]) =>
      Object.entries(operations).map(([method, operation]) => [
        method.toUpperCase(),
        code((operation['x-path'] ?? path).replace(/\{(\w+)\}/g, '<$1>')),
        needsOf(path),
        operation.summary,
      ]),
    ),
  );
}
