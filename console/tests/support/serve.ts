// Serves the console in front of a node, for trying things out: npm run serve -- NODE [PORT]

import { serve } from "./site.js";

const [node = "http://127.0.0.1:8080", port = "8090"] = process.argv.slice(2);
console.log((await serve(node, { port: Number(port) })).url);
