package actors

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// suspects is the part that keeps handlers from crashing the process again and again. Package crashes
// decides; this part describes the runs to it, and keeps the calls that wait for it.
type suspects struct {
	part
	waiting waitQueue
	tracing bool // the next call of shard.runHandler comes from runTraced
}

// crashHost implements crashes.Shard.
type crashHost struct{ shardHost }

func (h crashHost) Wake() {
	h.owner.admission.updateFlag()
	h.suspects.waiting.resume()
}

func (h crashHost) ForceCommit() {
	h.gate.force()
	h.owner.needsFlush = true
}

func (sp *suspects) audit(a *audit) { a.waiting += sp.waiting.len() }

func (sp *suspects) reset() { sp.shard.ownership.deferAll(&sp.waiting) }

// await gives a call another turn when the ledger wakes its runs.
func (sp *suspects) await(c *call) { sp.waiting.add(&sp.shard.waiting, c) }

// watch updates the flag suspected of a grain, and returns it.
func (sp *suspects) watch(g *grain) bool {
	g.clear(suspected)
	if g.kind.userCode && sp.shard.crashes.Watches(g.storedAddress()) {
		g.set(suspected)
	}
	return g.is(suspected)
}

func (g *grain) storedAddress() kind.Address {
	return kind.Address{Kind: g.kind.kind.Name(), Key: g.key}
}

// stepsRun describes the steps of a transaction or an import that run in one turn. It returns false if they
// cannot need a mark.
func (sp *suspects) stepsRun(steps []Step, resent bool) (run crashes.Run, mayCrash bool) {
	s := sp.shard
	first := slices.IndexFunc(steps, func(st Step) bool {
		return isCall(st) || (st.Imported != nil && st.Err == nil && s.rt.kinds[st.KindIndex].userCode)
	})
	if first < 0 {
		return run, false
	}
	run = crashes.Run{Kind: s.rt.kinds[steps[first].KindIndex].kind.Name(), Key: steps[first].Key}
	if !resent && !s.crashes.Watches(run.Grain()) {
		return run, false
	}
	if imported := steps[first].Imported; imported != nil {
		identifyImport(&run, imported, len(steps))
		return run, true
	}
	var names []string
	for _, st := range steps {
		if isCall(st) && len(names) < 4 {
			names = append(names, methodName("", st.Command))
		}
	}
	run.Method = "a transaction with " + strings.Join(names, ", ")
	valid := identifyRun(&run, steps...)
	return run, valid
}

// identifyImport sets the method and the ID of an import of some keys, given the first of them. The ID depends on
// that key's data, so that an operator can still import a corrected state.
func identifyImport(run *crashes.Run, first *quernv1.KeyRecord, keys int) {
	data, _ := proto.MarshalOptions{Deterministic: true}.Marshal(first) // a failure only makes the ID less specific
	run.Method = "an import of " + run.Kind
	run.Identify(xxhash.Sum64(data), uint64(keys))
}

// methodOf returns the method that a command calls, or "".
func methodOf(command proto.Message) string {
	if q, ok := command.(interface{ GetMethod() string }); ok {
		return q.GetMethod()
	}
	return ""
}

// callRun describes a command to a user-defined grain. It returns false if the command runs none of the program's
// code, or must always work because it is a remedy.
func callRun(g *grain, command proto.Message) (_ crashes.Run, mayCrash bool) {
	run := crashes.Run{Kind: g.kind.kind.Name(), Key: g.key, Method: methodName("", command)}
	if _, visit := command.(*kind.Visit); visit {
		run.Method = "an upgrade or an index function of " + run.Kind
		run.Identify(0, 0)
		return run, true
	}
	if in, imports := command.(*kind.Import); imports {
		identifyImport(&run, in.KeyRecord, 1)
		return run, true
	}
	switch method := methodOf(command); {
	case method == invoke.GrainState, method == invoke.GrainFollow, method == invoke.GrainDelete, method == kind.MethodEdit:
		// These methods run upgrades and unmarshalers.
	case method == "", method[0] == '$':
		return run, false
	}
	valid := identifyRun(&run, Step{Command: command})
	return run, valid
}

// identifyRun sets the ID of a call or a transaction. It hashes the encoded requests, because the program's
// unmarshalers can crash too. It leaves it to the turn to report a marshaler that panics.
func identifyRun(run *crashes.Run, steps ...Step) (valid bool) {
	defer func() { _ = recover() }()
	h := xxhash.New()
	for _, st := range steps {
		q, _ := st.Command.ProtoReflect().Interface().(*quernv1.GrainCommand)
		_, _ = h.WriteString("\x00" + st.Key + "\x00" + q.GetMethod() + "\x00") // never fails
		_, _ = h.Write(normalJSON(q.GetRequest()))
	}
	run.Identify(h.Sum64(), 0)
	return true
}

// normalJSON sorts the members of a JSON text and removes its spaces. It returns other data unchanged, and also a long text,
// which would hold up the shard.
func normalJSON(data []byte) []byte {
	var value any
	d := json.NewDecoder(bytes.NewReader(data))
	d.UseNumber()
	if len(data) > 4096 || !json.Valid(data) || d.Decode(&value) != nil {
		return data
	}
	normal, _ := json.Marshal(value) // a decoded value cannot fail
	return normal
}

// trace returns the trace for the handler of a message, or of a command if msg is nil. It returns nil if the
// handler needs none.
func (sp *suspects) trace(g *grain, c *call, command proto.Message, msg *message) *crashes.Trace {
	ledger := &sp.shard.crashes
	if !g.kind.userCode || !ledger.Active() {
		return nil
	}
	if msg != nil {
		if !ledger.Traces(msg.GetMethod()) {
			return nil
		}
		return ledger.NewTrace(crashes.MessageRun(g.storedAddress(), &msg.MessageRecord))
	}
	if c.runner != nil {
		command = c.runner.method.messages.request.Message
	}
	if !ledger.Traces(methodOf(command)) {
		return nil
	}
	if q, ok := command.(*quernv1.GrainCommand); ok && c.runner != nil {
		command = &quernv1.GrainCommand{Kind: q.GetKind(), Method: q.GetMethod(), Encoding: q.GetEncoding(), Request: c.runner.bound.body}
	}
	if run, mayCrash := callRun(g, command); mayCrash {
		return ledger.NewTrace(run)
	}
	return nil
}

// entersTrace reports whether runTraced has made the current call of shard.runHandler, which is then already admitted.
func (sp *suspects) entersTrace() bool {
	tracing := sp.tracing
	sp.tracing = false
	return tracing
}

func (sp *suspects) runTraced(t *crashes.Trace, g *grain, c *call, command, reply proto.Message) (changed bool, err error) {
	sp.tracing = true
	t.Do(func() { changed, err = sp.shard.runHandler(g, c, command, reply) })
	return changed, err
}

// sendReport sends a report to the owner of its shard, as a call to any user-defined grain there. The call is a read,
// so that it also works in read-only mode.
func (r *Runtime) sendReport(ctx context.Context, report crashes.Report) error {
	shards := uint32(len(r.shards))
	if report.Shard >= shards { // the node has been given another store
		return nil
	}
	first := slices.IndexFunc(r.kinds, func(k kindInfo) bool { return k.userCode })
	q := &quernv1.GrainCommand{Kind: r.kinds[first].kind.Name(), Key: kind.MethodLoss, Method: kind.MethodLoss, Encoding: quernv1.Encoding_ENCODING_JSON}
	for i := 0; keyspace.Shard(q.GetKey(), shards) != report.Shard; i++ {
		q.Key = kind.MethodLoss + strconv.Itoa(i)
	}
	q.Request, _ = json.Marshal(report) // strings, numbers and flags cannot fail
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	as := &callinfo.Info{Kind: kind.Operator, Key: r.cfg.Node}
	return r.cfg.Invoker.Invoke(ctx, &handles.Operation{Method: invoke.GrainRead, Key: q.GetKey(), Request: q, Reply: new(quernv1.GrainReply), Info: as})
}

// receiveReport is the other end of Runtime.sendReport.
func (sp *suspects) receiveReport(c *call, request []byte) error {
	s := sp.shard
	var report crashes.Report
	caller, _ := c.info.Grain()
	if caller != kind.Operator || json.Unmarshal(request, &report) != nil {
		return failure.New(failure.UnknownMethod, "only a node may call %s", kind.MethodLoss)
	}
	err := s.crashes.Apply(report)
	s.admission.updateFlag()
	if index := s.rt.catalog.Index(report.Run.Kind); index >= 0 {
		if g := s.residents.lookup(index, report.Run.Key); g != nil {
			sp.watch(g)
		}
	}
	return err
}
