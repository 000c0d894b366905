// A real product keeps these two tables in its database.
const PLANS = { free: { running: 1, tokens: 50_000 }, pro: { running: 4, tokens: 5_000_000 } };
const TENANTS = { acme: PLANS.pro, globex: PLANS.free };

/** The options of each task of a tenant. The budget has the month in its name, so each month starts at zero. */
export function planOf(tenant: keyof typeof TENANTS) {
  const { running, tokens } = TENANTS[tenant];
  const month = new Date().toISOString().slice(0, 7);
  return { tenant, tenantConcurrency: running, budget: { name: `${tenant}/${month}`, tokens } };
}
