// Opens a link of 'pvecm login' on a plain host, and looks at the page. Arguments: the link,
// and '--remote' if this does not run on that host, and so cannot add a node there.
// Environment: PLAYWRIGHT.

import assert from 'node:assert/strict';
import { execSync } from 'node:child_process';

const { chromium } = await import(process.env.PLAYWRIGHT ?? '');
const [link, option] = process.argv.slice(2);
const [, secret] = link.split('#login=');

// A profile of its own, since a private window keeps no history.
const browser = await chromium.launchPersistentContext('', {
  executablePath: '/usr/bin/chromium',
  args: ['--disable-background-networking', '--disable-component-update', '--no-first-run'],
});
browser.setDefaultTimeout(60_000);
// The login must not depend on the browser's clock.
await browser.clock.setSystemTime(Date.now() + 3 * 3600 * 1000);
const page = await browser.newPage();
page.on('pageerror', (error) => {
  console.error(error.stack);
  process.exitCode = 1;
});
page.on('request', (request) => assert(!request.url().split('#')[0].includes(secret)));

await page.goto(link).catch(() => {});
await page.locator('#details-button').click();
await page.locator('#proceed-link').click();
const title = option === '--remote' ? /online|only node/ : 'The service nginx is blocked on n1';
await page.getByRole('heading', { name: title }).waitFor();
await page.getByText(/checks? passed/).waitFor();
const visited = await page.evaluate(() => navigation.entries().map(({ url }) => url));
assert(!visited.join().includes(secret), `${visited}`);

for (const [view, sign] of [
  ['Add a node', 'Create token'],
  ['Files', 'corosync.conf'],
  ['Services', option === '--remote' ? /^\/etc\/nginx$/ : '/etc/nginx/cluster'],
  ['Overview', 'passed'],
]) {
  await page.getByRole('link', { name: view, exact: true }).click();
  await page.getByText(sign).first().waitFor();
  const text = await page.locator('body').innerText();
  assert.doesNotMatch(text, /guest|proxmox|vzdump|Options|password of root/i);
}

if (option !== '--remote') {
  // The first version of corosync.conf lacks this node.
  execSync('pvecm addnode n9 --link0 10.77.0.9 --votes 0 --apiversion 1');
  await page.goto(new URL('/#/history/corosync.conf', link).href);
  await page
    .getByRole('button', { name: /^Restore version/ })
    .last()
    .click();
  const dialog = page.getByRole('dialog');
  await dialog.getByRole('button', { name: 'Restore' }).click();
  await dialog.getByText('This drops nodes from the cluster: n9.').waitFor();
  await dialog.getByRole('button', { name: 'Restore' }).click();
  await page.getByText(/^Restored version/).waitFor();
}

const history = await browser.newPage();
await history.goto('chrome://history');
const entries = history.locator('history-item a#link');
await entries.first().waitFor();
const listed = await entries.evaluateAll((links) => links.map(({ href }) => href));
assert(!listed.join().includes(secret), `${listed}`);

await page.getByRole('button', { name: 'Log out' }).click();
await page.getByText('pvecm login').waitFor();
assert.equal(await page.getByLabel('Password').count(), 0);
await page.goto(link);
await page.getByText('This link was already used').waitFor();
await browser.close();
