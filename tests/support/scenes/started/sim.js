// As sim.pl.  Node opens its terminal again, and has threads, pipes and an event loop of its own.
const fs = require("fs");
console.log("sim began");
fs.writeFileSync("pid.new", `${process.pid}`);
fs.renameSync("pid.new", "pid");
const timer = setInterval(() => {
  if (!fs.existsSync("go")) return;
  clearInterval(timer);
  console.log("sim ended with 20100");
  process.exitCode = 3;
}, 50);
