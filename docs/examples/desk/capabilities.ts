// The web server and the worker import these declarations, and so agree on the types.
import { capability } from 'flowbus';
import { z } from 'zod';

export const Order = z.object({ order: z.string(), euros: z.number().positive() });

export const chat = capability('chat', { input: z.string().min(1), result: z.string() });
export const refund = capability('refund', {
  input: Order,
  result: z.enum(['refunded', 'declined', 'expired', 'failed']),
});
export const suggest = capability('suggest', { input: z.string(), result: z.string() });
export const digest = capability('digest', { input: z.object({}), result: z.string() });
