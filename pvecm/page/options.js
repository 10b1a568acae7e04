// Options of the whole cluster, in `datacenter.cfg`.

import { get, put } from './api.js';
import { element, failurePlace, field, showErrors } from './element.js';

/** @returns {import('./main.js').View} */
export function optionsView() {
  const lower = element('input', { type: 'number', min: 100, max: 999999999, placeholder: '100' });
  const upper = element('input', {
    type: 'number',
    min: 100,
    max: 999999999,
    placeholder: '1000000',
  });
  const type = element(
    'select',
    {},
    element('option', { value: 'secure' }, 'Encrypted, over SSH'),
    element('option', { value: 'insecure' }, 'Not encrypted: faster, only for a trusted network'),
  );
  const networks = element('datalist', { id: 'networks' });
  const network = element('input', { placeholder: 'Network of the cluster', autocomplete: 'off' });
  network.setAttribute('list', networks.id);
  // Each field is one property of an option, under the name that the API has for it.
  const inputs = Object.entries({
    'next-id.lower': lower,
    'next-id.upper': upper,
    'migration.type': type,
    'migration.network': network,
  });
  for (const [name, input] of inputs) input.name = name;
  const saved = element('span', { role: 'status' });
  // Disabled until the current options are known, so that they do not replace what is entered.
  const fields = element(
    'fieldset',
    { disabled: true },
    element('h2', {}, 'IDs of new guests'),
    element(
      'div',
      { class: 'row' },
      field('From', lower),
      field('Up to, but not including', upper),
    ),
    element('h2', {}, 'Migration'),
    field('Connection', type),
    field('Network', network, [
      'For example ',
      element('code', {}, '10.0.2.0/24'),
      '. Each node uses its address in it.',
    ]),
    networks,
  );
  const save = element('button', { class: 'primary', disabled: true }, 'Save');
  const entered = () => new Map(inputs.map(([name, input]) => [name, input.value.trim()]));
  let shown = entered();
  const edited = () => [...entered()].filter(([name, value]) => value !== shown.get(name));
  const form = element(
    'form',
    { class: 'panel' },
    element('p', { class: 'hint' }, 'These options matter only if the cluster runs Proxmox VE.'),
    fields,
    failurePlace(),
    element('div', { class: 'actions' }, save, saved),
  );
  get('/pvecm/addresses').then(
    (found) => {
      const names = new Set(
        found.map((/** @type {{network: string | null}} */ it) => it.network).filter(Boolean),
      );
      networks.append(...[...names].map((value) => element('option', { value })));
    },
    () => {},
  );
  get('/cluster/options').then(
    (options) => {
      lower.value = options['next-id']?.lower ?? '';
      upper.value = options['next-id']?.upper ?? '';
      type.value = options.migration?.type ?? 'secure';
      network.value = options.migration?.network ?? '';
      shown = entered();
      fields.disabled = false;
      save.disabled = false;
    },
    (failure) => showErrors(form, failure),
  );
  form.addEventListener('input', () => saved.replaceChildren());
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    showErrors(form);
    const sent = entered();
    const changes = edited();
    const params = Object.fromEntries(changes.filter(([, value]) => value));
    const removed = changes.filter(([, value]) => !value).map(([name]) => name);
    // Proxmox VE warns of the old spelling next to `migration`, which takes over its value.
    if (Object.keys(params).some((name) => name.startsWith('migration.'))) {
      removed.push('migration_unsecure');
    }
    if (removed.length > 0) params.delete = removed.join(',');
    try {
      await put('/cluster/options', params);
      shown = sent;
      if (edited().length === 0) saved.replaceChildren('Saved');
    } catch (failure) {
      showErrors(form, failure);
    }
  });
  return {
    title: 'Options',
    content: [element('h1', {}, 'Options'), form],
    isChanged: () => edited().length > 0,
  };
}
