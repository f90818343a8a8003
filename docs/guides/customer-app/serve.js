// Serves the web page and its scripts. It stands in for your web server.

import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';

// The folder also has keys, so only these files are served.
const FILES = new Map([
  ['/', 'index.html'],
  ['/page.js', 'page.js'],
  ['/mqtt.js', 'node_modules/mqtt/dist/mqtt.esm.js'],
]);

const server = createServer((request, response) => {
  const file = FILES.get(request.url ?? '');
  if (!file) {
    response.writeHead(404).end();
    return;
  }
  response.setHeader('Content-Type', file.endsWith('.js') ? 'text/javascript' : 'text/html');
  response.end(readFileSync(file));
});
server.listen(8080, '127.0.0.1', () => console.log('ready: http://127.0.0.1:8080'));
