//go:build system || long

package cluster

import (
	"os"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

// drillEnv is the environment variable that turns the test binary into a node of a drill.
const drillEnv = "QUERN_TEST_CLUSTER_DRILL"

// A mark is what one operation of a drill leaves on a sheet.
type mark struct {
	ID      string
	To      string // the sheet that receives a message
	Counted bool   // the mark adds to the watched total
	Padding string
}

// A sheet is the state of a grain.
type sheet struct {
	Marks   map[string][]time.Time // by ID, the times at which the mark was made
	Counted int64
	Padding string
}

type sheetEntry struct{ Counted int64 }

var (
	makeMark   = grains.Write[mark, struct{}]("Sheet", "Mark")
	sendMark   = grains.Write[mark, struct{}]("Sheet", "Send")
	readSheet  = grains.Read[struct{}, sheet]("Sheet", "Read")
	totalMarks = grains.Read[struct{}, int64]("Sheet", "Total")
	allSheets  = grains.NewIndex[sheet, sheetEntry]("Sheet", "all")
)

func (s *sheet) mark(t *grains.Turn, m mark) (struct{}, error) {
	if s.Marks == nil {
		s.Marks = make(map[string][]time.Time)
	}
	s.Marks[m.ID] = append(s.Marks[m.ID], t.Now())
	s.Padding = m.Padding
	if m.Counted {
		s.Counted++
	}
	return struct{}{}, nil
}

func (*sheet) send(t *grains.Turn, m mark) (struct{}, error) {
	makeMark.Send(t, m.To, m)
	return struct{}{}, nil
}

func (s *sheet) read(*grains.View, struct{}) (sheet, error) { return *s, nil }

func (*sheet) total(q *grains.Query, _ struct{}) (int64, error) {
	return allSheets.Sum(q, q, "Counted")
}

func drillMain() {
	_ = os.Unsetenv(drillEnv) // or the node would report it as unknown
	serve.Main(grains.New("Sheet",
		grains.OnWrite(makeMark, (*sheet).mark),
		grains.OnWrite(sendMark, (*sheet).send),
		grains.OnRead(readSheet, (*sheet).read),
		grains.OnQuery(totalMarks, (*sheet).total),
		grains.OnIndex(allSheets, func(s *sheet) []sheetEntry { return []sheetEntry{{s.Counted}} })))
}
