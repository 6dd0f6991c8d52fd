import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

export async function startDecree(participantsFile, program = "decree") {
  const child = spawn(program, ["dev", "-f", participantsFile, "--port", "0", "-o", "json"], { stdio: ["ignore", "pipe", "inherit"] });
  await once(child, "spawn");
  for await (const report of createInterface(child.stdout)) {
    return { endpoints: JSON.parse(report).nodes.map((node) => `http://${node.http}`), stop: async () => child.kill() && await once(child, "exit") };
  }
  throw new Error("decree dev exited before it was ready");
}
