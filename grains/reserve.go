package grains

// Reserve takes bytes from the node's memory budget, for what a library keeps in memory beside the states. All
// reservations together get at most a quarter of the budget. Reserve returns nil if there is no room. Otherwise,
// the caller must call release once, from any goroutine, even if the turn is undone.
//
// Audience: libraries.
func (v *View) Reserve(bytes int) (release func()) { return v.turn.Reserve(int64(bytes)) }

// Switch returns a copy of an [OnWrite] part whose method is an operator's switch, such as the pause of a queue.
// Direct calls of it succeed on a full disk, because their commits may use the store's reserve of free space. They
// should be rare and write little.
//
// Audience: libraries.
func (p Part[S]) Switch() Part[S] {
	p.part.isSwitch = true
	return p
}
