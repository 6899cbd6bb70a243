// A child of child_process.fork() answers messages until the file "stop" exists.  "silent": its streams are sockets too.
const fs = require("fs");
const sum = (n) => Array.from({ length: 20000 }, (_, i) => (i * n) % 7).reduce((a, b) => a + b);
if (process.send) {
  process.on("message", (n) => {
    console.log(n ? (require("fs").existsSync("/run/omview/shared") ? "away" : "here") : "worker", process.pid);
    process.send([n, sum(n)]);
  });
} else {
  const child = require("child_process").fork(__filename, { silent: process.argv[2] === "silent" });
  let next = 0;
  child.stdout?.pipe(process.stdout);
  child.on("message", (answer) => {
    require("assert").deepStrictEqual(answer, [next, sum(next)]);
    fs.existsSync("stop") ? child.disconnect() : child.send(++next);
  });
  child.on("exit", (status) => console.log(status === 0 && fs.existsSync("stop") ? "exact" : `status ${status}`));
  child.send(next);
}
