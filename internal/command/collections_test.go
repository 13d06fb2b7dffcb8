package command

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
)

type (
	room struct{ Topic string }
	seat struct {
		Row  int
		Name string
	}
	// A posting is a request to add N seats and N lines. Bytes is the size of each line. If the
	// Keep field is not 0, the feed is then trimmed to that many lines.
	posting struct {
		Topic          string
		N, Bytes, Keep int
		Deletes        bool
	}
	// roomSummary is a room as its handlers see it.
	roomSummary struct {
		Topic               string
		Lines, Seats, Bytes int
		Last                uint64
	}
)

var (
	roomLines = grains.NewFeed[string]("Room", "lines")
	roomSeats = grains.NewTable[seat, int]("Room", "seats")
	roomGuest = grains.NewFeed[seat]("Room", "guests")
	roomPost  = grains.Write[posting, uint64]("Room", "Post")
	roomSum   = grains.Read[struct{}, roomSummary]("Room", "Sum")

	tagValues = grains.NewTable[string, *wrapperspb.Int64Value]("Tags", "values")
	tagPut    = grains.Write[*wrapperspb.StringValue, *wrapperspb.Int64Value]("Tags", "Put")
)

func postToRoom(r *room, t *grains.Turn, p posting) (last uint64, err error) {
	r.Topic = p.Topic
	for range p.N {
		last = roomLines.Append(t, strings.Repeat("x", p.Bytes))
		roomSeats.Put(t, seat{-int(last), "a\tb"}, int(last))
	}
	if p.Keep > 0 {
		roomLines.Trim(t, p.Keep)
	}
	if p.Deletes {
		t.Delete()
	}
	return last, nil
}

func sumRoom(r *room, v *grains.View, _ struct{}) (roomSummary, error) {
	s := roomSummary{Topic: r.Topic, Last: roomLines.Last(v)}
	for e := range roomLines.After(v, 0) {
		s.Lines, s.Bytes = s.Lines+1, s.Bytes+len(e.Value)
	}
	for range roomSeats.Backward(v) {
		s.Seats++
	}
	if s.Lines != roomLines.Len(v) || s.Seats != roomSeats.Len(v) {
		return s, fmt.Errorf("%+v, but the lengths are %d and %d", s, roomLines.Len(v), roomSeats.Len(v))
	}
	return s, nil
}

func rooms() *grains.Kind {
	return grains.New("Room", grains.OnWrite(roomPost, postToRoom), grains.OnRead(roomSum, sumRoom)).Keeps(roomLines, roomSeats, roomGuest)
}

func openRooms(t *testing.T, config quern.Config) *quern.Node {
	t.Helper()
	config.Shards, config.Kinds = 4, []*grains.Kind{
		rooms(),
		grains.New("Tags", grains.OnWrite(tagPut, func(_ *wrapperspb.BoolValue, t *grains.Turn, in *wrapperspb.StringValue) (*wrapperspb.Int64Value, error) {
			tagValues.Put(t, in.GetValue(), wrapperspb.Int64(7))
			return wrapperspb.Int64(int64(tagValues.Len(t))), nil
		})).Keeps(tagValues),
	}
	return openPurses(t, config)
}

func post(t *testing.T, n *quern.Node, key string, p posting) uint64 {
	t.Helper()
	last, err := roomPost.Call(t.Context(), n, key, p)
	if err != nil {
		t.Fatal(err)
	}
	return last
}

func wantRoom(t *testing.T, n *quern.Node, key string, want roomSummary) {
	t.Helper()
	if got, err := roomSum.Call(t.Context(), n, key, struct{}{}); got != want || err != nil {
		t.Errorf("%s is %+v, %v; want %+v", key, got, err, want)
	}
}

func wantOutput(t *testing.T, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) {
		t.Errorf("got %.500q, want %q", got, want)
	}
}

// importLines imports a file that consists of the given lines.
func importLines(t *testing.T, code int, n *quern.Node, lines string, flags ...string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(file, []byte("{\"quern_export\":2}\n"+lines), 0o600); err != nil {
		t.Fatal(err)
	}
	return command(t, code, n, append([]string{"import", file}, flags...)...)
}

func TestImportOfQuestionableCollections(t *testing.T) {
	t.Parallel()
	n := openRooms(t, quern.Config{Store: quern.StoreMemory})
	const end = `{"quern_export":"end"}`
	line := func(key, members, entries string) string {
		return `{"kind":"Room","key":"` + key + `",` + members + `"collections":[{"name":"lines","last":4,"entries":[` + entries + "]}]}\n"
	}
	const one, three, four = `{"key":1,"value":"a"}`, `{"key":3,"value":"bb"}`, `{"key":4,"value":"cccc"}`
	good := line("good", "", four)
	for lines, want := range map[string]string{
		line("k", "", `{"key":4,"value":5}`):                                            "entry 4 of lines",
		line("k", `"more":true,`, `{"key":3,"value":5}`) + line("k", `"part":1,`, four): "entry 3 of lines",
		line("k", `"changed":true,`, four):                                              "--allow-changed",
		good:                                                                            "lines 2 and 3 both hold",
		`{"kind":"Room","key":"k","collections":[{"name":"line"}]}`:                     `does not keep the collection "line"`,
		`{"kind":"counter","key":"k","value":1,"collections":[{"name":"lines"}]}`:       "does not keep",
		`{"kind":"Room","key":"k","collections":[{"name":"seats","key_type":"string,string"}]}`: `declares a table with the key type "int,string"`,
	} {
		out := importLines(t, 1, n, good+lines+end)
		wantOutput(t, out, "nothing was written")
		wantOutput(t, out, want)
	}
	wantRoom(t, n, "good", roomSummary{})

	// If a feed was trimmed during its export, only the entries after the gap are imported.
	gaps := line("whole", `"changed":true,`, one+","+three+","+four) + line("parts", `"more":true,`, one) + line("parts", `"part":1,"changed":true,`, three+","+four)
	importLines(t, 0, n, gaps+end, "--allow-changed")
	wantRoom(t, n, "whole", roomSummary{Lines: 2, Bytes: 6, Last: 4})
	wantRoom(t, n, "parts", roomSummary{Lines: 2, Bytes: 6, Last: 4})

	// The import notices that entries differ even if the number of entries and the grain's state
	// are unchanged.
	other := line("parts", `"more":true,`, `{"key":3,"value":"other"}`) + line("parts", `"part":1,`, four)
	wantOutput(t, importLines(t, 1, n, other+end), "different contents")
	wantOutput(t, importLines(t, 1, n, line("whole", "", `{"key":3,"value":"other"},`+four)+end), "different contents")

	// If the file ends in the middle of a grain, that grain is not imported.
	wantOutput(t, importLines(t, 0, n, good+line("cut", `"more":true,`, three), "--cut"), "1 added\n")
	wantRoom(t, n, "cut", roomSummary{})

	// A line without collections replaces a grain's collections, too.
	stateOnly := `{"kind":"Room","key":"whole","state":{"Topic":"new"}}` + end
	wantOutput(t, importLines(t, 1, n, stateOnly), "different contents")
	importLines(t, 0, n, stateOnly, "--overwrite")
	wantRoom(t, n, "whole", roomSummary{Topic: "new", Last: 4})
}

func TestImportOfUnknownFieldsInEntries(t *testing.T) {
	t.Parallel()
	n := openRooms(t, quern.Config{Store: quern.StoreMemory})
	const end = `{"quern_export":"end"}`
	const good, removed, typo = `{"Row":1,"Name":"a"}`, `{"Row":1,"Name":"a","Colour":"red"}`, `{"Row":1,"Namme":"a"}`
	line := func(members string, first int, values ...string) string {
		for i := range values {
			values[i] = fmt.Sprintf(`{"key":%d,"value":%s}`, first+i, values[i])
		}
		return `{"kind":"Room","key":"k",` + members + `"collections":[{"name":"guests","last":2,"entries":[` + strings.Join(values, ",") + "]}]}\n"
	}
	parts := func(first, second string) string {
		return line(`"more":true,`, 1, first) + line(`"part":1,`, 2, second)
	}
	for lines, number := range map[string]string{
		line("", 1, removed, typo):                                    "2",
		line(`"state":{"Topic":"a","Old":1},`, 1, good, typo):         "2",
		line("", 1, good, `{"Namme":"`+strings.Repeat("x", 6e5)+`"}`): "2",
		parts(removed, typo):                                          "3",
	} {
		wantOutput(t, importLines(t, 1, n, lines+end),
			`nothing was written: line `+number+`: Room "k": entry 2 of guests: the value has no field "Namme"; did you mean "Name"?`)
	}
	wantOutput(t, importLines(t, 0, n, parts(removed, removed)+end), `line 2: Room "k": entry 1 of guests: the value has no field "Colour"`+"\n")
	wantOutput(t, importLines(t, 0, n, parts(good, typo)+end, "--overwrite", "--allow-unknown-fields"), "1 replaced")
	wantOutput(t, importLines(t, 0, n, parts(good, typo)+end), "1 unchanged")
}

func TestShowOmitsTheFeedsOfADeletedGrain(t *testing.T) {
	t.Parallel()
	n := openRooms(t, quern.Config{Store: quern.StoreMemory})
	post(t, n, "k", posting{Topic: "tea", N: 3})
	post(t, n, "k", posting{Deletes: true})
	if got := command(t, 0, n, "grain", "show", "Room", "k"); strings.Contains(got, "lines") {
		t.Errorf("the deleted grain is shown as %q", got)
	}
	post(t, n, "k", posting{Topic: "coffee"})
	wantOutput(t, command(t, 0, n, "grain", "show", "Room", "k"), "feed, last number 3")
}

func TestShowCollections(t *testing.T) {
	t.Parallel()
	n := openRooms(t, quern.Config{Store: quern.StoreMemory})
	post(t, n, "k", posting{Topic: "tea", N: 3, Bytes: 1, Keep: 2})
	for args, want := range map[string]string{
		"list Room":   "k\t{\"Topic\":\"tea\"}\tlines=2 seats=3\n",
		"show Room k": "{\"Topic\":\"tea\"}\n\nCOLLECTION  ENTRIES  TYPE\nlines       2        feed, last number 3\nseats       3        table, keys of int,string\n",

		"show Room k seats": "[-3,\"a\\tb\"]\t3\n[-2,\"a\\tb\"]\t2\n[-1,\"a\\tb\"]\t1\n",
		`show Room k seats --after [-3,"a\tb"] --limit 1`:        "[-2,\"a\\tb\"]\t2\n",
		`show Room k seats --after [-2,"a\tb"] --reverse --json`: `{"key":[-3,"a\tb"],"value":3}` + "\n",
		"show Room k lines --reverse --after 2":                  "",
		"show Room nobody lines":                                 "quern: nothing is stored for Room/nobody, so it has the zero state\n",
	} {
		if got := command(t, 0, n, strings.Fields("grain "+args)...); got != want {
			t.Errorf("%s: got %q, want %q", args, got, want)
		}
	}
	wantOutput(t, command(t, 0, n, "grain", "show", "Room", "k", "--json"), `"collections":[{"name":"lines","len":2,"last":3},`)
	wantOutput(t, command(t, 1, n, "grain", "show", "Room", "k", "line"), `no collection "line"; its collections are ["lines" "seats" "guests"]`)
	wantOutput(t, command(t, 1, n, "grain", "show", "Room", "k", "lines", "--after", `"a"`), "not a valid uint")
	wantOutput(t, command(t, 2, n, "grain", "show", "Room", "k", "--reverse"), "need the name of a collection")

	post(t, n, "pages", posting{N: 7, Bytes: 400_000})
	for flag, want := range map[string]string{"--limit=0": "1234567", "--reverse": "7654321"} {
		got := ""
		for line := range strings.Lines(command(t, 0, n, "grain", "show", "Room", "pages", "lines", flag)) {
			got += line[:1]
		}
		if got != want {
			t.Errorf("%s: the pages have the entries %s, want %s", flag, got, want)
		}
	}
}

// TestBackupOfCollections checks that a restore brings the entries back.
func TestBackupOfCollections(t *testing.T) {
	t.Parallel()
	n, backups, restored := openRooms(t, quern.Config{DataDir: t.TempDir()}), t.TempDir(), t.TempDir()
	post(t, n, "k", posting{Topic: "tea", N: 1, Bytes: 5})
	if _, err := n.Backup(t.Context(), backups); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if code := Run(t.Context(), []string{"restore", backups, "--data", restored}, &out, &out); code != 0 {
		t.Fatalf("restore: exit code %d: %s", code, &out)
	}
	wantRoom(t, openRooms(t, quern.Config{DataDir: restored}), "k", roomSummary{Topic: "tea", Lines: 1, Seats: 1, Bytes: 5, Last: 1})
}
