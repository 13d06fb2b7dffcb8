// Package faultstream carries frame streams between clients and one server in memory, and injects
// network faults into the streams. All faults derive from a seed, and the schedule of faults can
// be printed. The package is meant to run in a testing/synctest bubble.
//
// A stream is reliable: its frames arrive intact, in order and once. If a frame is lost, all later
// frames are lost too. The faults are:
//
//   - Delay: a frame arrives late, or the stream stalls for seconds.
//   - Flow control: a sender blocks while too many frames are in flight.
//   - Cut: both ends fail immediately, and the frames in flight are lost.
//   - Late cut: only the client's end fails. The server receives the frames in flight up to 30
//     seconds later, when the client has already moved on.
//   - Mute: frames in one direction stop arriving, and neither end gets an error.
//   - Half-close: the server sees the end of the client's frames, and replies to the ones that
//     it has received.
//   - Failed open: a stream is refused, opens slowly, or never gets the server's greeting.
//
// A client's frames may also be replayed, immediately or much later. Frames refer to methods and
// sessions that were declared earlier on the same stream. A replay therefore opens a new stream,
// repeats those declarations, and then sends the frames. The server's replies are discarded.
// Operations that the server rejected as not done are not replayed. The server would treat such a
// replay as a new call, and may legitimately apply the operation.
package faultstream
