package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	batchSize   = 200
	firstOffset = 1 // an offset is a sequence number of JetStream
)

// errMissing means that the stream lacks the offset at which the partition must go on.
var errMissing = errors.New("records are missing")

// A consumer passes a stream to its partition. It stores nothing and acknowledges nothing, so any number
// of consumers may run, and each may crash at any time.
type consumer struct {
	broker    jetstream.JetStream
	partition PartitionHandle
	pause     time.Duration // after a failure; a quiet stream is checked after five times as long
	log       *slog.Logger
}

// run returns when ctx ends, or with errMissing or OtherLog, which need an operator.
func (c consumer) run(ctx context.Context) error {
	for ctx.Err() == nil {
		err := c.read(ctx)
		if errors.Is(err, errMissing) || errors.Is(err, OtherLog) {
			return err
		}
		if err != nil && ctx.Err() == nil { // such as OVERLOADED, an unknown outcome, or a broker that is down
			c.log.Warn("the consumer will try again", "err", err)
			select {
			case <-ctx.Done():
			case <-time.After(c.pause):
			}
		}
	}
	return ctx.Err()
}

// read begins at the partition's offset. It returns nil if it must begin again, because the partition
// asks for another offset, or the next record has not arrived.
func (c consumer) read(ctx context.Context) error {
	next, err := c.partition.Offset(ctx)
	if err != nil {
		return err
	}
	cursor, err := c.broker.CreateConsumer(ctx, streamName, jetstream.ConsumerConfig{
		DeliverPolicy: jetstream.DeliverByStartSequencePolicy,
		OptStartSeq:   max(next, firstOffset),
		AckPolicy:     jetstream.AckNonePolicy,
		MemoryStorage: true,
	})
	if err != nil {
		return err
	}
	defer func() { _ = c.broker.DeleteConsumer(ctx, streamName, cursor.CachedInfo().Name) }() // if this fails, the cursor expires

	// A cursor ends with its stream, so it yields only records of the stream that is found here.
	stream, err := c.broker.Stream(ctx, streamName)
	if err != nil {
		return err
	}
	log := stream.CachedInfo().Created.UTC().Format(time.RFC3339Nano)
	problem := checkOffset(ctx, stream, max(next, firstOffset))
	// A missing offset does no harm if a rival has passed it meanwhile.
	if now, err := c.partition.Accept(ctx, Batch{Log: log}); err != nil || now != next {
		return err
	}
	if problem != nil {
		return problem
	}
	for {
		records, err := c.fetch(ctx, cursor, max(next, firstOffset))
		if err != nil || len(records) == 0 {
			return err
		}
		next, err = c.partition.Accept(ctx, Batch{Log: log, From: next, Records: records})
		if err != nil || next != records[len(records)-1].Offset+1 {
			return err
		}
	}
}

// checkOffset returns errMissing unless the stream has the offset, or will give it to its next record.
// A cursor would silently begin somewhere else.
func checkOffset(ctx context.Context, stream jetstream.Stream, offset uint64) error {
	state := stream.CachedInfo().State
	if offset == state.LastSeq+1 {
		return nil
	}
	_, err := stream.GetMsg(ctx, offset)
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return fmt.Errorf("%w: %s lacks the offset %d; its first is %d, and its last is %d", errMissing, streamName, offset, state.FirstSeq, state.LastSeq)
	}
	return err
}

// fetch waits for the record at an offset, and returns it with those that follow it without a gap.
func (c consumer) fetch(ctx context.Context, cursor jetstream.Consumer, offset uint64) (records []Record, _ error) {
	waiting, cancel := context.WithTimeout(ctx, 5*c.pause)
	defer cancel()
	message, err := cursor.Next(jetstream.FetchContext(waiting))
	if errors.Is(err, nats.ErrTimeout) || errors.Is(err, context.DeadlineExceeded) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	rest, err := cursor.FetchNoWait(batchSize - 1)
	if err != nil {
		return nil, err
	}
	for ; message != nil; message = <-rest.Messages() {
		meta, err := message.Metadata()
		if err != nil || meta.Sequence.Stream != offset {
			return records, err
		}
		records = append(records, decode(offset, message.Data()))
		offset++
	}
	return records, rest.Error()
}

var meterName = regexp.MustCompile(`^[\w-]{1,64}$`)

// decode returns a small record with a valid key, whatever the data. Any other would fail its whole batch forever.
func decode(offset uint64, data []byte) Record {
	var reading struct {
		Meter string
		Value int64
	}
	if json.Unmarshal(data, &reading) != nil || !meterName.MatchString(reading.Meter) {
		return Record{Offset: offset, Problem: fmt.Sprintf("not a reading: %.200q", data)}
	}
	return Record{Offset: offset, Meter: reading.Meter, Value: reading.Value}
}
