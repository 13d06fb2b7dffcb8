package parallel

// A Path is a way to commit that needs idle processors. A test must check that it has reached a path, because the
// machine and the load decide.
type Path string

// These are the paths that [Took] reports.
const (
	SpreadCollect Path = "collected a group of commits with several workers"
	DividedCommit Path = "divided a group of commits into concurrent transactions"
)

var observer func(Path)

// Observe is for tests. It makes [Took] call f, and must be called before the process opens a node.
func Observe(f func(Path)) { observer = f }

// Took reports that the process has taken a path.
func Took(path Path) {
	if observer != nil {
		observer(path)
	}
}
