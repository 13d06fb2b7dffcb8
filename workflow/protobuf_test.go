package workflow_test

import (
	"cmp"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/sourcecontextpb"
	"google.golang.org/protobuf/types/known/typepb"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/workflow"
)

type (
	pbField = typepb.Field
	pbFile  = sourcecontextpb.SourceContext
)

// nextField adds 1 to the number of a field.
func nextField(_ *workflow.Attempt, in *pbField) (*pbField, error) {
	in.Number++
	return in, nil
}

func TestMessagesPassThroughEveryOperation(t *testing.T) {
	t.Parallel()
	parent, child := workflow.New[*pbField, *pbField]("Parent"), workflow.New[*pbField, *pbField]("Child")
	step, signal := workflow.NewStep[*pbField, *pbField]("Next"), workflow.NewSignal[*pbFile]("Parent", "Name")
	jobs, runs := workflow.NewQueue[*pbField, *pbField]("Jobs"), workflow.NewQueue[*pbField, *pbField]("Runs")
	run := func(w *workflow.Run, in *pbField) (*pbField, error) {
		if in.GetNumber() == 0 {
			in.Number++
			return nil, parent.Again(in)
		}
		in, first := child.Do(w, "c", in)
		in, second := jobs.Do(w, "q", workflow.Job[*pbField]{Request: in})
		in, third := runs.Do(w, "q", workflow.Job[*pbField]{Request: in})
		_, fourth := workflow.Call(w, child.Start, "called", in)
		file, fifth := signal.Wait(w, workflow.Forever)
		w.Report(file)
		in.Name = file.GetFileName()
		return in, errors.Join(first, second, third, fourth, fifth)
	}
	w := grainstest.New(t, parent.Kind(run, workflow.OnSignal(signal)), child.Kind(step.Do, workflow.OnStep(step, nextField)),
		jobs.Kind(workflow.Limits{}, nextField), runs.KindFor(workflow.Limits{}, child))
	for range 2 {
		if _, err := parent.Start.Call(t.Context(), w, "p", &pbField{Kind: typepb.Field_TYPE_BOOL}); err != nil {
			t.Fatal(err)
		}
		w.Settle()
		w.Crash()
	}
	if _, err := signal.Call(t.Context(), w, "p", &pbFile{FileName: "a"}); err != nil {
		t.Fatal(err)
	}
	w.Settle()
	s, err := parent.Status.Call(t.Context(), w, "p", struct{}{})
	if want := (&pbField{Kind: typepb.Field_TYPE_BOOL, Number: 4, Name: "a"}); !proto.Equal(s.Result, want) || string(s.Progress) != `{"fileName":"a"}` {
		t.Errorf("the status is %+v, %v", s, err)
	}
}

func TestProtobufKindGetsTheResultOfAJob(t *testing.T) {
	t.Parallel()
	jobs := workflow.NewQueue[*pbField, *pbField]("Jobs")
	ask, done := grains.Write[*pbField, struct{}]("Asker", "Ask"), grains.Write[workflow.Done[*pbField], struct{}]("Asker", "Done")
	get := grains.Read[struct{}, *pbField]("Asker", "Get")
	w := grainstest.New(t, jobs.Kind(workflow.Limits{}, nextField), grains.New("Asker",
		grains.OnWrite(ask, func(_ *pbField, t *grains.Turn, in *pbField) (struct{}, error) {
			jobs.Add.Send(t, "q", workflow.Job[*pbField]{Request: in, Reply: "Done"})
			jobs.Add.Send(t, "q", workflow.Job[*pbField]{Reply: "Done"}) // its function gets an empty message
			return struct{}{}, nil
		}),
		grains.OnWrite(done, func(s *pbField, _ *grains.Turn, in workflow.Done[*pbField]) (struct{}, error) {
			s.Number += in.Reply.GetNumber()
			return struct{}{}, nil
		}).Internal(),
		grains.OnRead(get, func(s *pbField, _ *grains.View, _ struct{}) (*pbField, error) { return s, nil })))
	if _, err := ask.Call(t.Context(), w, "a", &pbField{Number: 5}); err != nil {
		t.Fatal(err)
	}
	w.Settle()
	if got, err := get.Call(t.Context(), w, "a", struct{}{}); got.GetNumber() != 7 {
		t.Error(got, err)
	}
}

func TestWorkersGetProtoJSON(t *testing.T) {
	t.Parallel()
	kind := workflow.NewQueue[*pbField, *pbFile]("Jobs").Kind(workflow.Limits{}, nil)
	site := grainstest.New(t, kind).Handler(kind)
	for _, c := range []struct{ method, path, body, want string }{
		{path: "/Jobs/Add?key=q", body: `{"Request":{"nunber":1}}`, want: "INVALID_FIELD"},
		{path: "/Jobs/Add?key=q", body: `{"ID":"j", "Request": {"kind":"TYPE_BOOL"} }`, want: `"j"`},
		{path: "/Jobs/Take?key=q", body: `{}`, want: `"Request":{"kind":"TYPE_BOOL",`},
		{method: http.MethodGet, path: "/openapi.json", want: "schemas/google.protobuf.FieldInput"},
	} {
		r := httptest.NewRequestWithContext(t.Context(), cmp.Or(c.method, http.MethodPost), c.path, strings.NewReader(c.body))
		r.Header.Set("Content-Type", "application/json")
		response := httptest.NewRecorder()
		site.ServeHTTP(response, r)
		if !strings.Contains(response.Body.String(), c.want) {
			t.Errorf("%s %s: got %.500s, want %s", c.path, c.body, response.Body, c.want)
		}
	}
}

func TestStoredMessagesAreCheckedAndUpgraded(t *testing.T) {
	t.Parallel()
	old := workflow.New[*pbFile, string]("Namer")
	w := grainstest.New(t, old.Kind(func(w *workflow.Run, _ *pbFile) (string, error) { return "", w.Sleep("rest", time.Hour) }))
	if _, err := old.Start.Call(t.Context(), w, "r", &pbFile{FileName: "a"}); err != nil {
		t.Fatal(err)
	}
	// Field 1 has another name in this message, and the same type.
	run := func(w *workflow.Run, in *typepb.Option) (string, error) {
		return in.GetName(), w.Sleep("rest", time.Hour)
	}
	err := w.Deploy(workflow.New[*typepb.Option, string]("Namer").Kind(run))
	if err == nil || !strings.Contains(err.Error(), `[json_name = "fileName"]`) {
		t.Fatalf("after a field was renamed: %v", err)
	}
	convert := func(old *pbFile) (*typepb.Option, error) { return &typepb.Option{Name: old.GetFileName()}, nil }
	upgraded := workflow.New[*typepb.Option, string]("Namer").UpgradeRequest(grains.UpgradeValue(1, convert))
	if err := w.Deploy(upgraded.Kind(run)); err != nil {
		t.Fatal(err)
	}
	w.Advance(2 * time.Hour)
	if got, err := upgraded.Wait(t.Context(), w, "r"); got != "a" {
		t.Error(got, err)
	}
}

// addInTransaction returns a queue, and a workflow that adds a job to it and then sleeps.
func addInTransaction[Q any](flow workflow.Workflow[int, int], request Q) []*grains.Kind {
	jobs := workflow.NewQueue[Q, int]("Jobs")
	run := func(w *workflow.Run, in int) (int, error) {
		err := workflow.Transact(w, "add", "q", func(txn *handles.Txn) { jobs.Add.In(txn, "q", workflow.Job[Q]{Request: request}) })
		return in, errors.Join(err, w.Sleep("rest", time.Hour))
	}
	return []*grains.Kind{flow.Kind(run), jobs.Kind(workflow.Limits{}, nil)}
}

func TestMessageInATransactionCanGetFields(t *testing.T) {
	t.Parallel()
	flow := workflow.New[int, int]("Adder")
	w := grainstest.New(t, addInTransaction(flow, new(emptypb.Empty))...)
	if _, err := flow.Start.Call(t.Context(), w, "r", 7); err != nil {
		t.Fatal(err)
	}
	w.Settle()
	if err := w.Deploy(addInTransaction(flow, new(pbField))...); err != nil {
		t.Fatal(err)
	}
	w.Advance(2 * time.Hour)
	if s, err := flow.Status.Call(t.Context(), w, "r", struct{}{}); s.Result != 7 {
		t.Errorf("the status is %+v, %v", s, err)
	}
}
