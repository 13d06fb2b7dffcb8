// Command savina-nats plays the games through a stream of NATS JetStream. Its arguments are the address to listen on,
// and the server's address.
//
// Every message is on disk before it is handled, and is acknowledged only after the messages that its handler has sent.
// A server with "sync_interval: always" syncs once for each plain message, but only about ten times for an atomic batch. So all
// actors share one stream and one consumer, and everything that they have sent meanwhile forms the next batch.
//
// These shortcuts favor NATS: the actors' states are only in memory, the server syncs the consumer's position only ten
// times a second, nothing removes duplicates after a crash, and no message is ever deleted.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"savina"
)

const (
	subject = "games"
	timeout = time.Minute

	// A batch costs the server about ten syncs, so fewer messages than smallestBatch are cheaper one by one.
	smallestBatch = 12
	// While stored messages are still to be handled, the next batch waits until it has worthwhileBatch.
	worthwhileBatch = 2000
	// The server's configuration must allow largestBatch.
	largestBatch = 10_000
)

// A worker runs all actors.
type worker struct {
	conn *nats.Conn

	mu        sync.Mutex
	changed   sync.Cond // wakes the publisher
	actors    []savina.Actor
	outbox    [][]byte
	unhandled int           // the number of messages that have left the outbox, and have not come back
	last      jetstream.Msg // the latest message that has been handled, unless the publisher has taken it
}

func main() {
	conn, err := nats.Connect(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	w := &worker{conn: conn}
	w.changed.L = &w.mu
	if err := w.consume(); err != nil {
		log.Fatal(err)
	}
	go func() { log.Fatal(w.publish()) }()
	log.Fatal(savina.Host(w.seat).Serve(os.Args[1]))
}

func (w *worker) consume() error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	js, err := jetstream.New(w.conn)
	if err != nil {
		return err
	}
	stream, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: subject, Storage: jetstream.FileStorage, AllowAtomicPublish: true})
	if err != nil {
		return err
	}
	config := jetstream.ConsumerConfig{Durable: "actors", AckPolicy: jetstream.AckAllPolicy, AckWait: timeout, MaxAckPending: -1}
	consumer, err := stream.CreateConsumer(ctx, config)
	if err != nil {
		return err
	}
	_, err = consumer.Consume(w.handle, jetstream.PullMaxMessages(2*largestBatch))
	return err
}

func (w *worker) seat(_ string, actors []savina.Actor) (send func(int, *savina.Message), stop func()) {
	w.change(func() { w.actors = actors })
	return w.send, func() {}
}

func (w *worker) send(to int, m *savina.Message) {
	data := m.Append(binary.AppendUvarint(nil, uint64(to)))
	w.change(func() { w.outbox = append(w.outbox, data) })
}

func (w *worker) handle(msg jetstream.Msg) {
	to, size := binary.Uvarint(msg.Data())
	w.mu.Lock()
	receive := w.actors[to]
	w.mu.Unlock()
	receive(savina.Decode(msg.Data()[size:]))
	w.change(func() {
		w.unhandled--
		w.last = msg
	})
}

func (w *worker) change(fields func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	fields()
	if w.ready() {
		w.changed.Signal()
	}
}

// ready reports whether the publisher has work. w.mu must be held.
func (w *worker) ready() bool {
	return len(w.outbox) >= worthwhileBatch || (w.unhandled == 0 && (len(w.outbox) > 0 || w.last != nil))
}

// publish stores the outbox again and again, until the first error.
func (w *worker) publish() error {
	for {
		w.mu.Lock()
		for !w.ready() {
			w.changed.Wait()
		}
		w.unhandled += len(w.outbox)
		outbox, last := w.outbox, w.last
		w.outbox, w.last = nil, nil
		w.mu.Unlock()

		size := largestBatch
		if len(outbox) < smallestBatch {
			size = 1
		}
		for batch := range slices.Chunk(outbox, size) {
			if err := w.store(batch); err != nil {
				return err
			}
		}
		if last != nil {
			if err := last.Ack(); err != nil {
				return err
			}
		}
	}
}

// store returns once the server has synced the messages.
func (w *worker) store(batch [][]byte) error {
	msg := nats.NewMsg(subject)
	msg.Data = batch[0]
	if len(batch) > 1 {
		msg.Header.Set("Nats-Batch-Id", strconv.FormatInt(time.Now().UnixNano(), 36))
		for i, data := range batch {
			msg.Data = data
			msg.Header.Set("Nats-Batch-Sequence", strconv.Itoa(i+1))
			if i == len(batch)-1 {
				msg.Header.Set("Nats-Batch-Commit", "1")
			} else if err := w.conn.PublishMsg(msg); err != nil {
				return err
			}
		}
	}
	reply, err := w.conn.RequestMsg(msg, timeout)
	if err != nil {
		return err
	}
	var ack struct{ Seq uint64 }
	if err := json.Unmarshal(reply.Data, &ack); err != nil || ack.Seq == 0 {
		return fmt.Errorf("the server has not stored %d messages: %s", len(batch), reply.Data)
	}
	return nil
}
