package record

// Traits says what the records of a table contain. The features that must find all data of a grain, or all
// values of a kind, select their tables by these traits.
type Traits uint8

const (
	// NamesGrain means that each key begins with the kind and the key of a grain, and that an export has that
	// grain even if it has no other record.
	NamesGrain Traits = 1 << iota
	// UserKindsOnly means that built-in kinds have no such records.
	UserKindsOnly
	// HasValues means that a record can contain a value of a program's type, or lead to one that no other
	// table does. Package inspect must read the table, an export must have the value, and a purge must
	// erase it.
	HasValues
)

// tables lists all tables. TestEveryTableIsListed keeps it complete.
var tables = []struct {
	table  byte
	traits Traits
}{
	{TableState, NamesGrain | HasValues},
	{TableGuard, NamesGrain},
	{TableDedup, NamesGrain | HasValues},
	{TableMail, NamesGrain | UserKindsOnly | HasValues},
	{TableHeads, NamesGrain | UserKindsOnly | HasValues}, // a head says which entries are current
	{TableEntry, UserKindsOnly | HasValues},              // a grain that has entries also has heads
	{TableOutbox, UserKindsOnly | HasValues},
	{TableDecisions, HasValues}, // a decision says which holds have committed
	{TableIndex, UserKindsOnly}, // its values follow from the states, and change in the same commits
	{TableMarker, UserKindsOnly},
	{TableBlocks, 0},
	{TableCrashes, 0},
	{TableFragment, 0},
	{TableGarbage, 0},
	{TableLineage, 0},
	{TableLost, 0},
	{TablePause, 0},
	{TableProof, 0},
	{TableShape, 0},
	{TableTaken, 0},
	{TableTaskLabel, 0},
	{TableTaskQueue, 0},
	{TableTimer, 0},
}

// Tables returns the tables that have all traits in with, and none of those in without.
func Tables(with, without Traits) (selected []byte) {
	for _, t := range tables {
		if t.traits&with == with && t.traits&without == 0 {
			selected = append(selected, t.table)
		}
	}
	return selected
}
