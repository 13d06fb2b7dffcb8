package grainstest_test

import (
	"errors"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

var (
	fillVault = grains.Write[string, int]("Vault", "Fill")
	errNotYet = errors.New("not yet")
)

// vaults returns a kind that has the type T in every place. Fill stores the value in the named place.
func vaults[T any](value T, more ...grains.Part[T]) *grains.Kind {
	table, feed := grains.NewTable[int, T]("Vault", "table"), grains.NewFeed[T]("Vault", "feed")
	take, work := grains.Write[T, T]("Vault", "Take"), grains.NewTask[T, T]("Vault", "Work")
	return grains.New("Vault", append(more,
		grains.OnWrite(take, func(*T, *grains.Turn, T) (T, error) { return value, errNotYet }),
		grains.OnTask(work,
			func(*grains.TaskTurn, T) (T, error) { return value, nil },
			func(*T, *grains.Turn, grains.Result[T, T]) error { return errNotYet }),
		grains.OnWrite(fillVault, func(state *T, t *grains.Turn, place string) (int, error) {
			switch place {
			case "state":
				*state = value
			case "table":
				table.Put(t, 1, value)
			case "feed":
				feed.Append(t, value)
			case "Take.request":
				take.Send(t, "other", value, grains.After(time.Hour))
			case "Work.task", "Work.result":
				work.Start(t, value)
			}
			return 0, nil
		}))...).Keeps(table, feed)
}

func filledVault(t *testing.T, k *grains.Kind, place string) *grainstest.World {
	t.Helper()
	w, fill := grainstest.New(t, k), fillVault
	if place == "Take.reply" {
		fill = fill.IdempotencyKey("order")
	}
	if _, err := fill.Call(t.Context(), w, "k", place); err != nil {
		t.Fatal(err)
	}
	if strings.HasPrefix(place, "Work.") {
		wantStuck(t, w, 1)
	}
	w.Settle()
	return w
}

func wantRefused(t *testing.T, w *grainstest.World, k *grains.Kind, why string) {
	t.Helper()
	if err := w.Deploy(k); err == nil || !strings.Contains(err.Error(), why) {
		t.Fatalf("got %v\nwant %s", err, why)
	}
}

// TestRenameIsRefused checks that a rename is refused for each place that has data, and for no other. A grain with
// entries has a state too.
func TestRenameIsRefused(t *testing.T) {
	t.Parallel()
	type tagged struct {
		Amount int `json:"Euros"`
	}
	for _, places := range [][]string{{"state"}, {"table", "state"}, {"feed", "state"}, {"Take.request"}, {"Take.reply"}, {"Work.task", "Work.result"}} {
		w, renamed := filledVault(t, vaults(euroPurse{5}), places[0]), vaults(centPurse{})
		for _, place := range places {
			wantRefused(t, w, renamed, fmt.Sprintf(`Vault: %s.Euros is gone; if you renamed it, tag it json:"Euros"; if you removed it, declare Drops("%[1]s.Euros")`, place))
			renamed.Drops(place + ".Euros")
		}
		deploy(t, w, vaults(tagged{}))
		deploy(t, w, renamed)
	}
	deploy(t, filledVault(t, vaults(euroPurse{5}), "nowhere"), vaults("another type"))
}

func TestHistoryOfTypes(t *testing.T) {
	t.Parallel()
	type (
		first   struct{ A int32 }
		added   struct{ A, B int64 }
		swapped struct{ A, C int64 }
		later   struct{ A, C, D int64 }
		reused  struct {
			later

			B string
		}
	)
	w := filledVault(t, vaults(first{1}), "state")
	deploy(t, w, vaults(added{}))
	deploy(t, w, vaults(first{}))
	deploy(t, w, vaults(first{}).Keeps(grains.NewFeed[int]("Vault", "more"))) // a fix on top of the rollback
	deploy(t, w, vaults(added{}))
	wantRefused(t, w, vaults(swapped{}), "state.B is gone")
	deploy(t, w, vaults(swapped{}).Drops("state.B"))
	deploy(t, w, vaults(later{}))
	wantRefused(t, w, vaults(reused{}).Drops("state.B"), "state.B is stored as int64, but would be read as string; undo the change, or declare Upgrade(1, …)")
}

func TestJSONNameMovesToAnotherField(t *testing.T) {
	type (
		plain   struct{ Net, Gross int }
		swapped struct {
			Net   int `json:"Gross"`
			Gross int `json:"Net"`
		}
		displaced struct {
			Net   int `json:"Net2"`
			Tax   int `json:"Net"`
			Gross int
		}
		renamed struct {
			Price int `json:"Net"`
			Gross int
		}
	)
	const want = "state.*.Net was stored by the field Net, but would be read into the field "
	w := filledVault(t, vaults([]plain{{1, 2}}), "state")
	wantRefused(t, w, vaults([]swapped{}), want+"Gross")
	wantRefused(t, w, vaults([]displaced{}), want+"Tax")
	deploy(t, w, vaults([]renamed{}))
	deploy(t, w, vaults([]displaced{})) // by now, it renames Price and adds a field

	check := typeChecker(t, filepath.Join(t.TempDir(), "types.json"))
	check("record", vaults([]plain{}), "")
	check("", vaults([]renamed{}), "")
	check("", vaults([]swapped{}), want+"Gross")
	check("accept", vaults([]swapped{}), "")
	check("", vaults([]swapped{}), "")
}

func TestMistakenUpgrades(t *testing.T) {
	t.Parallel()
	same := func(_, _ *centPurse) error { return nil }
	w := grainstest.New(t, euroPurses())
	wantFill(t, w, "a", 1, 1)
	wantRefused(t, w, centPurses(grains.Upgrade(2, eurosToCents)), "state may be stored in version 1, which has no upgrade; declare Upgrade(1, …)")
	wantRefused(t, w, centPurses(grains.Upgrade(1, same)), "give the upgrade from version 1 the type that was stored")
	deploy(t, w, centPurses(grains.Upgrade(1, eurosToCents)))
	wantRefused(t, w, centPurses(), "state may be stored in version 2, but the program has only reached version 1")
	wantRefused(t, w, centPurses(grains.Upgrade(2, same)), "version 1, which has no upgrade")
	wantFill(t, w, "a", 1, 200)
}

func TestChangedReplyIsRefused(t *testing.T) {
	t.Parallel()
	w := grainstest.New(t, euroPurses())
	if _, err := fillPurse.IdempotencyKey("order").Call(t.Context(), w, "a", 1); err != nil {
		t.Fatal(err)
	}
	changed := grains.New("Purse", grains.OnWrite(grains.Write[int, euroPurse]("Purse", "Fill"),
		func(p *euroPurse, _ *grains.Turn, _ int) (euroPurse, error) { return *p, nil }))
	wantRefused(t, w, changed, "Fill.reply is stored as int64, but would be read as struct; undo the change, or declare Fill.UpgradeReply(UpgradeValue(1, …))")
	w.Advance(72 * time.Hour)
	deploy(t, w, changed)
}

// selling returns a kind that subscribes to its own feed.
func selling[V any](feed grains.Feed[V], sale V, receive func(V) error) *grains.Kind {
	book := grains.Write[grains.Entry[V], struct{}]("Vault", "Book")
	return grains.New("Vault",
		grains.OnWrite(book, func(_ *int, _ *grains.Turn, e grains.Entry[V]) (struct{}, error) { return struct{}{}, receive(e.Value) }),
		grains.OnWrite(fillVault, func(_ *int, t *grains.Turn, _ string) (int, error) {
			feed.Subscribe(t, book, "books")
			feed.Append(t, sale)
			return 0, nil
		})).Keeps(feed)
}

func TestChangedFeed(t *testing.T) {
	t.Parallel()
	w := filledVault(t, selling(grains.NewFeed[euroPurse]("Vault", "sales"), euroPurse{5}, func(euroPurse) error { return errNotYet }), "")
	wantRefused(t, w, vaults(0), `the collection sales is gone; pass it to Keeps, or declare Drops("sales")`)
	wantRefused(t, w, vaults(0).Keeps(grains.NewTable[int, euroPurse]("Vault", "sales")), "now has the keys (int)")
	wantRefused(t, w, vaults(0).Keeps(grains.NewFeed[*durationpb.Duration]("Vault", "sales")), "stored as JSON, but would be read as google.protobuf.Duration")
	wantRefused(t, w, selling(grains.NewFeed[centPurse]("Vault", "sales"), centPurse{}, nil), "Book.request.Value.Euros is gone")

	upgrade := grains.UpgradeValue(1, func(old euroPurse) (centPurse, error) { return centPurse{100 * old.Euros}, nil })
	var booked centPurse
	deploy(t, w, selling(grains.NewFeed("Vault", "sales", upgrade), centPurse{}, func(sale centPurse) error {
		booked = sale
		return nil
	}))
	w.Advance(time.Minute)
	if booked.Cents != 500 {
		t.Errorf("booked %v, want 500 cents", booked)
	}
	deploy(t, w, vaults(0).Drops("sales"))

	w = filledVault(t, vaults(euroPurse{5}), "Take.request") // no feed converts a reminder
	wantRefused(t, w, vaults(centPurse{}).Keeps(grains.NewFeed("Vault", "sales", upgrade)), "declare Take.UpgradeRequest(UpgradeValue(1, …))")
}

// complaints records the errors of a test.
type complaints struct {
	testing.TB

	text string
}

func (c *complaints) Errorf(format string, args ...any) { c.text += fmt.Sprintf(format, args...) }

func TestCheckTypes(t *testing.T) {
	file := filepath.Join(t.TempDir(), "testdata", "types.json")
	check := typeChecker(t, file)
	check("", euroPurses(), "QUERN_TYPES=record")
	check("record", euroPurses(), "")
	check("record", centPurses(), "state.Euros is gone")
	check("", centPurses(), "state.Euros is gone")
	check("", centPurses(grains.Upgrade(1, eurosToCents)), "lacks the current types of Purse")
	check("accept", centPurses(), "")
	check("", centPurses(), "")
	check("", euroPurses(), "")
	if err := os.WriteFile(file, []byte("<<<<<<<"), 0o600); err != nil {
		t.Fatal(err)
	}
	check("record", euroPurses(), "invalid character")
}

// TestFormatOfShapes pins the stored form of shapes. If it fails, change the code, not the file.
func TestFormatOfShapes(t *testing.T) {
	t.Parallel()
	type (
		nest []nest
		tree struct {
			euroPurse

			Children map[uint8]*tree
			Nest     nest
			At       [2]time.Time
			Sums     map[time.Time]big.Int
			Raw      []byte `json:"a.b"`
			Serial   uint   `json:",string"`
			Hidden   bool   `json:"-"`
		}
	)
	upgrade := grains.UpgradeValue(1, func(*timestamppb.Timestamp) (*structpb.Value, error) { return structpb.NewNullValue(), nil })
	k := vaults(0.5).Keeps(grains.NewTable[string, tree]("Vault", "trees"), grains.NewFeed("Vault", "values", upgrade))
	grainstest.CheckTypes(t, "testdata/types.json", k) // as release 0.4.0 wrote it

	type details struct {
		Level   strictLevel[lowHigh]
		Address optional[inCity]
		Checked normalized[inTown]
		Sum     big.Int
		Count   optional[int32]
	}
	parties := grains.OnIndex(grains.NewIndex[details, debtorFirst]("Safe", "parties"), func(*details) []debtorFirst { return nil })
	read := grains.OnRead(grains.Read[int, int]("Safe", "Read"), func(*details, *grains.View, int) (int, error) { return 0, nil })
	k = grains.New("Safe", parties, read).StoredAs("Vault").Drops("state.Email")
	grainstest.CheckTypes(t, "testdata/details.json", k.Keeps(debtVariants("Safe")[0].table, orderVariants("Safe")[0].table))
}
