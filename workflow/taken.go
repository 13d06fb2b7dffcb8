package workflow

// IfTaken says what happens to a job whose ID another job has. The zero value is like Refuse, except that a queue
// uses the key of one of its own runs again once that run has ended.
type IfTaken string

const (
	// Refuse refuses the job with Taken. If the other job has the same request, and waits or runs, the new one
	// is a harmless repetition instead.
	Refuse IfTaken = "refuse"
	// Replace ends the other job, and takes its place in the group. If that job is running, it gets no further attempt,
	// and its run is canceled. The new job starts after that attempt or run has ended.
	Replace IfTaken = "replace"
	// Follow is like Replace, but a job that has begun goes on to its end first.
	Follow IfTaken = "follow"
)

func (c IfTaken) isValid() bool { return c == "" || c == Refuse || c.supersedes() }

func (c IfTaken) supersedes() bool { return c == Replace || c == Follow }
