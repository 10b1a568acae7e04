// What kind of host serves this page. A plain one sends this file with the other value.

/** @type {boolean} */
export const isPlain = false;
