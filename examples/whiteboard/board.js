// Sends strokes to this node's server. It draws only what comes back, so all browsers paint alike.
"use strict";

const RETRY_MILLISECONDS = 500;
const LINES_PER_REQUEST = 1000;

const board = document.getElementById("board");
const statusLine = document.getElementById("status");
const pen = board.getContext("2d");
pen.lineWidth = 4;
pen.lineCap = "round";

const events = new EventSource("events");
events.onmessage = (event) => {
  const { first, lines } = JSON.parse(event.data);
  if (first === 0) pen.clearRect(0, 0, board.width, board.height);
  for (const [x0, y0, x1, y1, colour] of lines) {
    pen.strokeStyle = "#" + colour.toString(16).padStart(6, "0");
    pen.beginPath();
    pen.moveTo(x0, y0);
    pen.lineTo(x1, y1);
    pen.stroke();
  }
  statusLine.textContent = `${first + lines.length} lines`;
};
events.onerror = () => {
  statusLine.textContent = "The server does not answer; trying again…";
};

// Repeats a request until the server answers, so that strokes outlast its restart.
async function post(path, body) {
  for (;;) {
    try {
      const response = await fetch(path, { method: "POST", body });
      if (!response.ok) statusLine.textContent = response.statusText;
      return;
    } catch {
      await new Promise((resume) => setTimeout(resume, RETRY_MILLISECONDS));
    }
  }
}

// One request is under way at a time, and the lines that are drawn meanwhile share the next.
const unsent = [];
let isSending = false;

async function send(line) {
  unsent.push(line);
  if (isSending) return;
  isSending = true;
  while (unsent.length > 0) await post("draw", JSON.stringify(unsent.splice(0, LINES_PER_REQUEST)));
  isSending = false;
}

let previous = null;
const pointOf = (event) => [Math.round(event.offsetX), Math.round(event.offsetY)];

board.onpointerdown = (event) => {
  board.setPointerCapture(event.pointerId);
  previous = pointOf(event);
};
board.onpointermove = (event) => {
  if (!previous) return;
  const colour = parseInt(document.getElementById("colour").value.slice(1), 16);
  send([...previous, ...pointOf(event), colour]);
  previous = pointOf(event);
};
board.onpointerup = board.onpointercancel = () => {
  previous = null;
};
document.getElementById("clear").onclick = () => post("clear");
