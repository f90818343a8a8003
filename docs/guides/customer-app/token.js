// node token.js USER: prints a token that is valid for an hour. It stands in for your login.

import { createHmac } from 'node:crypto';
import { readFileSync } from 'node:fs';

/** @param {object} part */
function encode(part) {
  return Buffer.from(JSON.stringify(part)).toString('base64url');
}

const [user] = process.argv.slice(2);
if (!user) throw new Error('usage: node token.js USER');

const secret = readFileSync('jwt-secret', 'utf8').trim();
const claims = { sub: user, aud: 'mqtt', exp: Math.floor(Date.now() / 1000) + 3600 };
const content = `${encode({ alg: 'HS256' })}.${encode(claims)}`;
console.log(`${content}.${createHmac('sha256', secret).update(content).digest('base64url')}`);
