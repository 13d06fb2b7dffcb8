package keyfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/quern-io/quern/internal/values/jsonvalue"
	"github.com/quern-io/quern/internal/wire/callinfo"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// moreLine holds the records that some keys have in addition to their state.
type moreLine struct {
	Answers  []answerLine  `json:"answers,omitempty"`
	Guards   []guardLine   `json:"guards,omitempty"`
	Messages []messageLine `json:"messages,omitempty"`
	Keys     keysLine      `json:"keys,omitzero"`
}

// keysLine holds further data about idempotency keys. It is not part of answerLine because earlier
// readers reject unknown members there, but ignore the member "keys" in the line of a key.
type keysLine struct {
	// KeptFor maps an idempotency key to the message that its result is kept for.
	KeptFor map[string]string `json:"kept_for,omitempty"`
	// Users maps an idempotency key to the user who made the write.
	Users map[string]string `json:"users,omitempty"`
}

// answerLine is the stored result for an idempotency key; see quern.store.v1.OnceRecord.
type answerLine struct {
	ID          string       `json:"id"`
	At          timestamp    `json:"at"`
	RequestHash long         `json:"request_hash"`
	ExactHash   long         `json:"exact_hash,omitempty"`
	Reply       []byte       `json:"reply,omitempty"`
	Refusal     *refusalLine `json:"refusal,omitempty"`
}

type refusalLine struct {
	Reason  string            `json:"reason"`
	Message string            `json:"message"`
	Name    string            `json:"name,omitempty"`
	Details map[string]string `json:"details,omitempty"`
}

type guardLine struct {
	Lock   string    `json:"lock"`
	Token  long      `json:"token"`
	UsedAt timestamp `json:"used_at,omitempty"`
}

// messageLine is a pending message; see quern.store.v1.MessageRecord. Grains are written as
// KIND/KEY.
type messageLine struct {
	ID     string `json:"id"`
	From   string `json:"from"`
	To     string `json:"to"`
	Method string `json:"method"`
	// Request holds the request if the request is JSON. Any other request is in RequestBase64.
	Request       json.RawMessage `json:"request,omitempty"`
	RequestBase64 []byte          `json:"request_base64,omitempty"`
	Encoding      count           `json:"encoding,omitempty"`
	Name          string          `json:"name,omitempty"`
	SentAt        timestamp       `json:"sent_at"`
	DueAt         timestamp       `json:"due_at,omitempty"`
	// NextAt is the time of the next delivery attempt. If the time is absent, the message is not
	// retried until an operator acts.
	NextAt   timestamp    `json:"next_at,omitempty"`
	Failures count        `json:"failures,omitempty"`
	Failure  string       `json:"failure,omitempty"`
	Refusal  *refusalLine `json:"refusal,omitempty"`
	// These members are the message's quern.v1.CallInfo. Earlier readers ignore them.
	User        string            `json:"user,omitempty"`
	Anonymous   bool              `json:"anonymous,omitempty"`
	Meta        map[string]string `json:"meta,omitempty"`
	TraceParent string            `json:"traceparent,omitempty"`
	TraceState  string            `json:"tracestate,omitempty"`
	// StoreID identifies the store in which the message was sent. Earlier readers ignore it.
	StoreID []byte `json:"store_id,omitempty"`
	// These members need version 2, because a reader of version 1 would ignore them.
	Task   *taskLine   `json:"task,omitempty"`
	Repeat *repeatLine `json:"repeat,omitempty"`
}

// taskLine is a quern.store.v1.TaskRecord, without the fields that are valid only in the task's shard.
type taskLine struct {
	TimeoutMs   number       `json:"timeout_ms,omitempty"`
	MaxAttempts count        `json:"max_attempts,omitempty"`
	Attempt     count        `json:"attempt,omitempty"`
	Ended       bool         `json:"ended,omitempty"`
	Reply       []byte       `json:"reply,omitempty"`
	Error       *refusalLine `json:"error,omitempty"`
	StoreID     []byte       `json:"store_id,omitempty"`
	// Earlier readers ignore these members.
	FirstRetryMs count  `json:"first_retry_ms,omitempty"`
	LastRetryMs  count  `json:"last_retry_ms,omitempty"`
	Excused      bool   `json:"excused,omitempty"`
	RefusedWrite string `json:"refused_write,omitempty"`
	AfterExpiry  bool   `json:"after_expiry,omitempty"`
	IdleTimeout  bool   `json:"idle_timeout,omitempty"`

	ReportsCancellation bool `json:"reports_cancellation,omitempty"`
	Canceled            bool `json:"canceled,omitempty"` // an export has such a task only as its result
}

func (t *taskLine) record() *storev1.TaskRecord {
	if t == nil {
		return nil
	}
	return &storev1.TaskRecord{
		TimeoutMs: int64(t.TimeoutMs), MaxAttempts: uint32(t.MaxAttempts), Attempt: uint32(t.Attempt), Ended: t.Ended, Reply: t.Reply, Error: t.Error.record(), StoreId: t.StoreID,
		FirstRetryMs: uint32(t.FirstRetryMs), LastRetryMs: uint32(t.LastRetryMs), Excused: t.Excused, RefusedWrite: t.RefusedWrite, AfterExpiry: t.AfterExpiry,
		IdleTimeout: t.IdleTimeout, ReportsCancellation: t.ReportsCancellation, Canceled: t.Canceled,
	}
}

// repeatLine is a quern.store.v1.RepeatRecord.
type repeatLine struct {
	Schedule string `json:"schedule"`
	Started  bool   `json:"started,omitempty"`
}

func (r *repeatLine) record() *storev1.RepeatRecord {
	if r == nil {
		return nil
	}
	return &storev1.RepeatRecord{Schedule: r.Schedule, Started: r.Started}
}

func appendMore(b []byte, r *quernv1.KeyRecord) ([]byte, error) {
	var line moreLine
	for _, a := range r.GetAnswers() {
		of := a.GetRecord()
		line.Answers = append(line.Answers, answerLine{a.GetIdempotencyKey(), timestamp(of.GetAtMs()), long(of.GetRequestHash()), long(of.GetExactHash()), of.GetReply(), lineOf(of.GetRefusal())})
		line.Keys.KeptFor = withEntry(line.Keys.KeptFor, a.GetIdempotencyKey(), of.GetKeptFor())
		line.Keys.Users = withEntry(line.Keys.Users, a.GetIdempotencyKey(), of.GetUser())
	}
	for _, g := range r.GetGuards() {
		line.Guards = append(line.Guards, guardLine{g.GetLock(), long(g.GetToken()), timestamp(g.GetUsedAtMs())})
	}
	for _, m := range r.GetMessages() {
		one := messageLine{
			ID:   strconv.FormatUint(uint64(m.GetOriginShard()), 10) + "-" + strconv.FormatUint(m.GetOriginNumber(), 36),
			From: m.GetFromKind() + "/" + m.GetFromKey(), To: m.GetKind() + "/" + m.GetKey(), Method: m.GetMethod(),
			Encoding: count(m.GetEncoding()), Name: m.GetName(), SentAt: timestamp(m.GetSentAtMs()), DueAt: timestamp(m.GetDueAtMs()),
			NextAt: timestamp(m.GetNextAtMs()), Failures: count(m.GetFailures()), Failure: m.GetFailure(), Refusal: lineOf(m.GetRefusal()),
			StoreID: m.GetStoreId(),
		}
		if info, invalid := callinfo.DecodeExtended(m.GetInfo()); invalid != nil {
			return b, invalid
		} else if info != nil {
			one.User = info.User
			one.Meta = maps.Collect(info.Meta.All())
			one.TraceParent, one.TraceState = info.TraceParent, info.TraceState
			one.Anonymous = info.IsAnonymous()
		}
		if t := m.GetTask(); t != nil {
			one.Task = &taskLine{
				number(t.GetTimeoutMs()), count(t.GetMaxAttempts()), count(t.GetAttempt()), t.GetEnded(), t.GetReply(), lineOf(t.GetError()), t.GetStoreId(),
				count(t.GetFirstRetryMs()), count(t.GetLastRetryMs()), t.GetExcused(), t.GetRefusedWrite(), t.GetAfterExpiry(),
				t.GetIdleTimeout(), t.GetReportsCancellation(), t.GetCanceled(),
			}
		}
		if r := m.GetRepeat(); r != nil {
			one.Repeat = &repeatLine{r.GetSchedule(), r.GetStarted()}
		}
		// An encoded protobuf message can happen to be valid JSON, but never a JSON object or
		// array.
		if q := m.GetRequest(); len(q) > 0 && (q[0] == '{' || q[0] == '[') && json.Valid(q) && utf8.Valid(q) {
			one.Request = appendCompact(nil, q)
		} else {
			one.RequestBase64 = q
		}
		line.Messages = append(line.Messages, one)
	}
	return appendMembers(b, line)
}

// withEntry adds an entry to a map, which may be nil, unless the value is empty.
func withEntry(m map[string]string, key, value string) map[string]string {
	if value == "" {
		return m
	}
	if m == nil {
		m = make(map[string]string)
	}
	m[key] = value
	return m
}

func lineOf(r *storev1.Refusal) *refusalLine {
	if r == nil {
		return nil
	}
	return &refusalLine{r.GetReason(), r.GetMessage(), r.GetName(), r.GetDetails()}
}

func (r *refusalLine) record() *storev1.Refusal {
	if r == nil {
		return nil
	}
	return &storev1.Refusal{Reason: r.Reason, Message: r.Message, Name: r.Name, Details: r.Details}
}

// appendCompact appends JSON without white space.
func appendCompact(b, text []byte) []byte {
	out := bytes.NewBuffer(b)
	_ = json.Compact(out, text) // the caller has validated the JSON
	return out.Bytes()
}

// fill adds the line's records to r.
func (l *moreLine) fill(r *quernv1.KeyRecord) error {
	for _, a := range l.Answers {
		if a.At == 0 { // the result would count as expired, and a retry would be applied again
			return fmt.Errorf("the stored result %.128q lacks its time, the field 'at'", a.ID)
		}
		record := &storev1.OnceRecord{AtMs: int64(a.At), RequestHash: uint64(a.RequestHash), ExactHash: uint64(a.ExactHash)}
		record.KeptFor, record.User = l.Keys.KeptFor[a.ID], l.Keys.Users[a.ID]
		if a.Refusal != nil {
			record.Answer = &storev1.OnceRecord_Refusal{Refusal: a.Refusal.record()}
		} else {
			record.Answer = &storev1.OnceRecord_Reply{Reply: a.Reply}
		}
		r.Answers = append(r.Answers, &quernv1.KeptAnswer{IdempotencyKey: a.ID, Record: record})
	}
	for _, g := range l.Guards {
		if g.Token == 0 {
			return fmt.Errorf("the guard of the lock %.512q lacks its token", g.Lock)
		}
		r.Guards = append(r.Guards, &storev1.GuardMark{Lock: g.Lock, Token: uint64(g.Token), UsedAtMs: int64(g.UsedAt)})
	}
	for _, m := range l.Messages {
		record, err := m.record()
		if err != nil {
			return err
		}
		r.Messages = append(r.Messages, record)
	}
	return nil
}

func (m *messageLine) record() (*storev1.MessageRecord, error) {
	fromKind, fromKey, from := strings.Cut(m.From, "/")
	toKind, toKey, to := strings.Cut(m.To, "/")
	shardText, numberText, _ := strings.Cut(m.ID, "-")
	shard, wrong := strconv.ParseUint(shardText, 10, 32)
	origin, err := strconv.ParseUint(numberText, 36, 64)
	if !from || !to || wrong != nil || err != nil {
		return nil, fmt.Errorf("message %.40q has an invalid value in one of the fields 'id', 'from' and 'to'", m.ID)
	}
	if string(m.Request) == "null" && m.RequestBase64 == nil {
		return nil, fmt.Errorf("the request of message %.40q is null", m.ID)
	}
	var info callinfo.Info
	info.Extend()
	info.SetUser(m.User)
	if m.Anonymous {
		info.SetClient(callinfo.Anonymous)
	}
	info.SetTrace(m.TraceParent, m.TraceState)
	for name, value := range m.Meta {
		info.SetMeta(name, value)
	}
	if invalid := info.Err(); invalid != nil {
		return nil, fmt.Errorf("message %.40q: %s", m.ID, invalid.Message)
	}
	request := m.RequestBase64
	if !isNull(m.Request) {
		request = appendCompact(nil, m.Request)
	}
	return &storev1.MessageRecord{
		Kind: toKind, Key: toKey, Method: m.Method, Request: request, Encoding: uint32(m.Encoding), FromKind: fromKind, FromKey: fromKey,
		OriginShard: uint32(shard), OriginNumber: origin, SentAtMs: int64(m.SentAt), DueAtMs: int64(m.DueAt), Name: m.Name,
		Failures: uint32(m.Failures), Failure: m.Failure, NextAtMs: int64(m.NextAt), Refusal: m.Refusal.record(),
		Task: m.Task.record(), Repeat: m.Repeat.record(), Info: info.AppendStored(nil), StoreId: m.StoreID,
	}, nil
}

// number is an integer that can be read with or without quotes.
type number int64

// UnmarshalJSON implements json.Unmarshaler.
func (n *number) UnmarshalJSON(b []byte) error {
	v, err := parseInt(b)
	*n = number(v)
	return err
}

// count is like number for an unsigned 32-bit integer.
type count uint32

// UnmarshalJSON implements json.Unmarshaler.
func (n *count) UnmarshalJSON(b []byte) error {
	v, err := parseUint32("count", b)
	*n = count(v)
	return err
}

// long is an integer that can exceed 2^53, and is therefore written in quotes.
type long uint64

// MarshalJSON implements json.Marshaler.
func (n long) MarshalJSON() ([]byte, error) { return appendUint(nil, uint64(n)), nil }

// UnmarshalJSON implements json.Unmarshaler.
func (n *long) UnmarshalJSON(b []byte) error {
	v, err := parseUint(b)
	*n = long(v)
	return err
}

// timestamp is a time in Unix milliseconds. Zero means unset.
type timestamp int64

// MarshalJSON implements json.Marshaler.
func (m timestamp) MarshalJSON() ([]byte, error) { return appendTime(nil, int64(m)), nil }

// UnmarshalJSON implements json.Unmarshaler.
func (m *timestamp) UnmarshalJSON(b []byte) error {
	v, err := parseTime(b)
	*m = timestamp(v)
	return err
}

var errNumber = errors.New("not a 64-bit integer")

// bare returns a value without its quotes and surrounding white space.
func bare(value []byte) string {
	value = bytes.TrimSpace(value)
	if n := len(value); n >= 2 && value[0] == '"' {
		value = bytes.TrimSpace(value[1 : n-1])
	}
	return string(value)
}

func isNull(value []byte) bool { return value == nil || string(value) == "null" }

func parseInt(value []byte) (int64, error) {
	if isNull(value) {
		return 0, nil
	}
	n, err := strconv.ParseInt(bare(value), 10, 64)
	if err == nil {
		return n, nil
	}
	if grouped.Match(value) {
		return 0, fmt.Errorf("%s is ambiguous: write the number without a decimal point or separator", excerpt(value))
	}
	// A program that treats all numbers as floating point may have written 5.0 or 1e3.
	if n, err = strconv.ParseInt(jsonvalue.Integer(bare(value)), 10, 64); err != nil {
		return 0, fmt.Errorf("%.40s: %w", value, errNumber)
	}
	return n, nil
}

func parseUint(value []byte) (uint64, error) {
	if isNull(value) {
		return 0, nil
	}
	n, err := strconv.ParseUint(bare(value), 10, 64)
	if err == nil {
		return n, nil
	}
	if small, err := parseInt(value); err == nil && small >= 0 {
		return uint64(small), nil
	}
	return 0, fmt.Errorf("%.40s: %w; another program may have rounded it", value, errNumber)
}

// parseTime parses an RFC 3339 time or Unix milliseconds, and returns Unix milliseconds.
func parseTime(value []byte) (int64, error) {
	if isNull(value) {
		return 0, nil
	}
	text := bare(value)
	if text == "" {
		return 0, nil
	}
	if ms, err := strconv.ParseInt(jsonvalue.Integer(text), 10, 64); err == nil {
		return ms, nil
	}
	for _, layout := range []string{time.RFC3339, "2006-01-02 15:04:05Z07:00", "2006-01-02T15:04:05Z0700"} {
		if t, err := time.Parse(layout, text); err == nil && t.UnixMilli() > 0 {
			return t.UnixMilli(), nil
		}
	}
	return 0, fmt.Errorf("invalid time %.40s: want a time such as 2026-12-24T18:00:00Z", value)
}
