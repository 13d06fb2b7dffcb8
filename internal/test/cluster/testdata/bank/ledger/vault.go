package ledger

import "github.com/quern-io/quern/grains"

// Vault is the state of a grain that takes part in transactions, has an index, and tracks its changes.
type Vault struct {
	Coins int64
	// Moves counts the calls of Move.
	Moves int64
}

var (
	// Move adds coins to a vault, or takes them.
	Move = grains.Write[int64, struct{}]("Vault", "Move")
	// ByCoins is the index of the vaults.
	ByCoins = grains.NewIndex[Vault, int64]("Vault", "byCoins")
)

// Vaults is the kind of vaults.
var Vaults = grains.New("Vault",
	grains.OnWrite(Move, (*Vault).move),
	grains.OnIndex(ByCoins, func(v *Vault) []int64 { return []int64{v.Coins} }),
).TrackChanges()

func (v *Vault) move(_ *grains.Turn, coins int64) (struct{}, error) {
	v.Coins += coins
	v.Moves++
	return struct{}{}, nil
}
