package kind

// A Witness is told about one run of a slow handler, or one attempt of a task, so that it can compare the runs that
// have the same ID. Only package grainstest has one. Its methods may be called concurrently.
type Witness interface {
	// Begin precedes the program's code. All runs of a call, a task or a piece of work have the same ID.
	Begin(id string)
	// Wrote reports the result of a write that every run must make.
	Wrote(w Write, err error)
	// Skip reports that the attempt leaves its work to a later one.
	Skip()
	// Conclude reports that the code has returned a reply or a refusal, so that no retry is to follow.
	Conclude()
}
