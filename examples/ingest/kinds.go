package main

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Record is one record of a log.
type Record struct {
	Offset  uint64
	Meter   string
	Value   int64
	Problem string `json:",omitempty"` // why the record cannot be applied
}

// Batch has the records of a log from an offset on. An empty batch only asks for the partition's offset.
type Batch struct {
	Log     string // tells a log from an earlier one of the same name
	From    uint64
	Records []Record
}

// The refusals of a partition and of a meter.
const (
	OtherLog  = failure.Refusal("OTHER_LOG")
	NoRecord  = failure.Refusal("NO_RECORD")
	NotHigher = failure.Refusal("NOT_HIGHER")
)

// Rejected has the records that were not applied, by their offsets.
var Rejected = grains.NewTable[uint64, Record](PartitionKind, "rejected")

// Partition is the position in one ordered log.
//
//quern:kind
type Partition struct {
	Log  string
	Next uint64
}

// Accept commits the offset together with the messages, and returns the offset at which to go on.
func (p *Partition) Accept(t *grains.Turn, b Batch) (uint64, error) {
	if p.Log != "" && p.Log != b.Log {
		return 0, OtherLog.Refuse("the offset %d belongs to the log %s, not to %s", p.Next, p.Log, b.Log)
	}
	if b.From > p.Next { // the consumer is ahead, for example after a restore
		return p.Next, nil
	}
	for _, r := range b.Records {
		if r.Offset < p.Next {
			continue
		}
		if r.Problem == "" {
			SendToMeter(t, r.Meter).Count(r)
		} else {
			Rejected.Put(t, r.Offset, r)
		}
		p.Log, p.Next = b.Log, r.Offset+1
	}
	return p.Next, nil
}

//quern:refused MeterMethods.Count
func (*Partition) keep(t *grains.Turn, r grains.Refused[Record]) {
	r.In.Problem = r.Why.Error()
	Rejected.Put(t, r.In.Offset, r.In)
}

// Skip gives up the records before an offset. An operator calls it if the broker has dropped them.
func (p *Partition) Skip(_ *grains.Turn, to uint64) { p.Next = max(p.Next, to) }

// Retry sends a rejected record again. An operator calls it after the repair of its recipient.
func (*Partition) Retry(t *grains.Turn, offset uint64) error {
	r, ok := Rejected.Get(t, offset)
	if !ok || r.Meter == "" {
		return NoRecord.Refuse("no meter has returned the record at the offset %d", offset)
	}
	Rejected.Delete(t, offset)
	r.Problem = ""
	SendToMeter(t, r.Meter).Count(r)
	return nil
}

// Offset returns the offset at which to go on, or 0 before the first record.
func (p *Partition) Offset(*grains.View) uint64 { return p.Next }

// Rejects returns up to 100 of the records that were not applied, from an offset on.
func (*Partition) Rejects(t *grains.View, from uint64) (page []Record) {
	for _, r := range Rejected.From(t, from) {
		if page = append(page, r); len(page) == 100 {
			break
		}
	}
	return page
}

// Meter is an electricity meter, whose value only rises.
//
//quern:kind
type Meter struct{ Value, Readings int64 }

// Count refuses a bad record. After an error, the record would be tried again, and hold up the later ones.
//
//quern:internal
func (m *Meter) Count(_ *grains.Turn, r Record) error {
	if r.Value <= m.Value {
		return NotHigher
	}
	m.Value = r.Value
	m.Readings++
	return nil
}

// Get returns the state.
func (m *Meter) Get(*grains.View) Meter { return *m }
