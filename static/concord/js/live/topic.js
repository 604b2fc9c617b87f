// One subscription. It tracks its position in the topic and rejects a delta that does not follow
// on.
export class Topic {
  constructor(name, { filter, onSnap, onDelta, onError = () => {} }) {
    Object.assign(this, { name, filter, onSnap, onDelta, onError });
    this.seq = null;
    this.n = null;
    this.retryTimer = 0;
  }

  get request() {
    return { t: "sub", topic: this.name, ...(this.filter === undefined ? {} : { filter: this.filter }) };
  }

  // Forget the position after a reconnect or a resync, so that only a snapshot is accepted next.
  reset() {
    this.seq = this.n = null;
  }

  // Apply a frame. Return false if a frame was missed and the topic needs a resync.
  take(frame) {
    if (frame.t === "snap") {
      this.seq = frame.seq;
      this.n = frame.n;
      this.onSnap(frame);
      return true;
    }
    if (this.seq === null) return true;
    if (frame.from !== this.seq || frame.n !== this.n + 1) {
      this.reset();
      return false;
    }
    this.seq = frame.seq;
    this.n = frame.n;
    this.onDelta(frame);
    return true;
  }
}
