package web

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

type (
	Sender struct{ From string }
	parcel struct {
		Sender

		Grams  int `json:"weight"`
		Within time.Duration
		Next   *parcel
		Postal postcode
	}
	postcode struct{ Digits string }
	customs  struct{ Code int }
)

func (p postcode) MarshalText() ([]byte, error) { return []byte(p.Digits), nil }

func (p *postcode) UnmarshalText(text []byte) error {
	p.Digits = string(text)
	return nil
}

// awkward would be changed by a format, by HTML or by careless quoting.
const awkward = "100%s of <b>\"it\"</b> & \\n\n\tmore"

// depot declares a kind, and passes each of its descriptions through say.
func depot(say func(string) string) (*grains.Kind, []grains.Route) {
	ship := grains.Write[parcel, parcel]("Depot", "Ship").Describe(say(awkward))
	count := grains.Read[none, int]("Depot", "Count")
	count.Describe(say("Counts parcels."))
	inspect := grains.Write[customs, none]("Depot", "Inspect").Describe(say("closed method"))
	burn := grains.Write[none, none]("Depot", "Burn").Describe(say("internal method"))
	k := grains.New("Depot",
		grains.OnWrite(ship, func(_ *board, _ *grains.Turn, p parcel) (parcel, error) { return p, nil }),
		grains.OnRead(count, func(*board, *grains.View, none) (int, error) { return 0, nil }),
		grains.OnWrite(inspect, func(*board, *grains.Turn, customs) (none, error) { return none{}, nil }),
		grains.OnWrite(burn, func(*board, *grains.Turn, none) (none, error) { return none{}, nil }).Internal(),
		grains.DescribeType[board, parcel](say("A parcel."), map[string]string{"Grams": say(awkward), "Within": say("The deadline."), "Next": say("Its twin.")}),
		grains.DescribeType[board, Sender](say("A sender."), map[string]string{"From": say("The origin.")}),
		grains.DescribeType[board, postcode](say("A postcode."), nil),
		grains.DescribeType[board, customs](say("closed type"), map[string]string{"Code": say("closed field")}),
		grains.DescribeType[board, board](say("the state"), nil))
	return k.Describe(say("Ships parcels.")), []grains.Route{ship.Allow(grains.Anyone), count.Allow(grains.Anyone)}
}

func asWritten(text string) string { return text }

func documentOf(t *testing.T, h http.Handler) string {
	t.Helper()
	response := httptest.NewRecorder()
	h.ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/openapi.json", nil))
	if response.Code != http.StatusOK {
		t.Fatalf("got %d %s", response.Code, response.Body)
	}
	return response.Body.String()
}

// checkDescriptions compares descriptions, whose paths in the document are separated by spaces.
func checkDescriptions(t *testing.T, document string, want map[string]string) {
	t.Helper()
	var root map[string]any
	if err := json.Unmarshal([]byte(document), &root); err != nil {
		t.Fatal(err)
	}
	for path, text := range want {
		at := root
		for name := range strings.FieldsSeq(path) {
			at, _ = at[name].(map[string]any)
		}
		if at["description"] != text {
			t.Errorf("%s: got %q, want %q", path, at["description"], text)
		}
	}
}

func TestDescriptionsReachOpenAPI(t *testing.T) {
	t.Parallel()
	depots, routes := depot(asWritten)
	closed := boards().Describe("closed kind")
	w := grainstest.New(t, depots, closed)
	all, open := documentOf(t, w.Handler(depots, closed)), documentOf(t, w.Web(routes...))
	for _, document := range []string{all, open} {
		checkDescriptions(t, document, map[string]string{
			"paths /Depot/Ship post":                               awkward,
			"paths /Depot/Count post":                              "Counts parcels.",
			"paths /Depot/Count get":                               "Sends the method's reply, and then each new reply.\n\nCounts parcels.",
			"components schemas web.parcel":                        "A parcel.",
			"components schemas web.parcelInput":                   "A parcel.",
			"components schemas web.parcelInput properties weight": awkward,
			"components schemas web.parcel properties From":        "The origin.",
			"components schemas web.parcel properties Next":        "Its twin.",
			"components schemas web.parcel properties Within":      "The deadline.\n\nA duration in nanoseconds.",
			"components schemas web.parcel properties Postal":      "A postcode.\n\nThe text of the Go type web.postcode.",
		})
		if strings.Contains(document, "internal method") || strings.Contains(document, "the state") {
			t.Errorf("the document describes an internal method or the state:\n%s", document)
		}
	}
	for _, text := range []string{"closed kind", "closed method", "closed type", "closed field"} {
		if !strings.Contains(all, text) || strings.Contains(open, text) {
			t.Errorf("%q must be in the document of Handler, and not in that of Web", text)
		}
	}
	var document struct{ Tags []map[string]string }
	err := json.Unmarshal([]byte(open), &document)
	if want := []map[string]string{{"name": "Depot", "description": "Ships parcels."}}; err != nil || !reflect.DeepEqual(document.Tags, want) {
		t.Errorf("got the tags %v (%v), want %v", document.Tags, err, want)
	}
}

func TestDescriptionsOfMessages(t *testing.T) {
	t.Parallel()
	type message = quernv1.ListedMethod
	// This state has the methods of its message, but is another type. The queries put it into the document.
	type state struct{ quernv1.ListedMethod }
	echo := grains.Read[*message, *message]("Echo", "Echo")
	k := grains.New("Echo",
		grains.OnRead(echo, func(_ *state, _ *grains.View, in *message) (*message, error) { return in, nil }),
		grains.DescribeType[state, message]("A method.", map[string]string{"RequestType": "Its request."}),
		grains.DescribeType[state, state]("The state.", nil)).TrackChanges().PublicQueries()
	checkDescriptions(t, documentOf(t, grainstest.New(t, k).Handler(k)), map[string]string{
		"components schemas quern.v1.ListedMethod":                        "A method.",
		"components schemas quern.v1.ListedMethod properties requestType": "Its request.",
	})
}

func TestDescriptionsAreNotRecorded(t *testing.T) {
	t.Parallel()
	described, _ := depot(asWritten)
	plain, _ := depot(func(string) string { return "" })
	var recorded []any
	for _, k := range []*grains.Kind{described, plain} {
		engines, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{k})
		if err != nil {
			t.Fatal(err)
		}
		recorded = append(recorded, kind.Shapes(engines))
	}
	if !reflect.DeepEqual(recorded[0], recorded[1]) {
		t.Errorf("got %+v with descriptions, and %+v without them", recorded[0], recorded[1])
	}
}

func TestInvalidDescriptions(t *testing.T) {
	t.Parallel()
	read := grains.OnRead(total, func(*board, *grains.View, none) (int, error) { return 0, nil })
	for want, part := range map[string]grains.Part[board]{
		`the field "weight", which web.parcel does not declare`: grains.DescribeType[board, parcel]("", map[string]string{"weight": ""}),
		`the field "From", which web.parcel does not declare`:   grains.DescribeType[board, parcel]("", map[string]string{"From": ""}),
		`*web.parcel, which is not a struct`:                    grains.DescribeType[board, *parcel]("", nil),
	} {
		node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{grains.New("Board", read, part)}})
		if err == nil {
			_ = node.Close(t.Context())
		}
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "describe_test.go:") {
			t.Errorf("got %v, want the line and %q", err, want)
		}
	}
}
