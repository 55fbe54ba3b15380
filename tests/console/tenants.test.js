// Tenants in the console.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { launch } from "./browser.js";
import { Cluster, eventually } from "./cluster.js";
import { PHONE, confirm, isTidy, lists, openPage, picture, says } from "./page.js";

const [cluster, browser] = await Promise.all([Cluster.start(), launch()]);
after(() => Promise.all([cluster.stop(), browser.close()]));
await eventually(() => cluster.call("GET /queues/none/jobs"));

for (const [name, options] of Object.entries({ wide: {}, narrow: PHONE })) {
  test(`a ${name} window lists, limits and wakes tenants`, async (t) => {
    const post = (rest, body) => cluster.call(`POST /queues/${name}/${rest}`, body);
    const snooze = async () => post(`nack?handle=${(await post("receive")).messages[0].handle}&snooze=1h&hold_tenant`);
    await cluster.create(name, { tenant_concurrency: 1, tenant_rate: "100/s" });
    for (const tenant of ["a/b", "a/b", "globex", "globex"]) await post(`messages?tenant=${tenant}`, "invoice");
    await snooze();
    await post("receive?lease=1h");
    const page = await openPage(browser, t, `${cluster.url}/#queue=${name}`, options);
    await says(page, "#settings", /Tenant rate\s+100\/s/);
    await says(page, "#tenants", /a\/b\s+1 available, 0 leased, 1 delayed\s+snoozed until.*globex.*tenant’s concurrency/s);
    await isTidy(page);
    await picture(page, `tenants-${name}`);

    await confirm(page, "Wake", /^End the snooze of “a\/b”/, "Wake");
    await lists(page, "#tenants .tag", ["tenant’s concurrency"]);
    await page.locator("#tenants li", { hasText: "a/b" }).getByText("Limits").click();
    await page.fill("[name=concurrency]", "0");
    await page.fill("[name=rate]", " 9/min ");
    await page.keyboard.press("Enter");
    await lists(page, "#tenants .tag", ["paused", "tenant’s concurrency"]);
    assert.equal((await cluster.call(`GET /queues/${name}/tenants/a%2Fb`)).rate, "9/m");

    await cluster.call(`POST /queues/${name}/purge`);
    await cluster.send(name, "first", "second");
    await snooze();
    await says(page, "#hold", /1 message held back:\s+queue snoozed until/);
    await confirm(page, "Wake queue", /^End the snooze/, "Wake");
    await page.locator("#hold").waitFor({ state: "hidden" });
  });
}
