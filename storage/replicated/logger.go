package replicated

import (
	"fmt"
	"log/slog"

	"go.etcd.io/raft/v3"
)

// raftLog logs the messages of package raft at the Debug level. The core logs the events that
// operators need to know about.
type raftLog struct{ log *slog.Logger }

var _ raft.Logger = raftLog{}

func (l raftLog) line(v ...any) {
	l.log.Debug("raft", slog.String("line", fmt.Sprint(v...)))
}

func (l raftLog) linef(format string, v ...any) {
	if l.log.Enabled(nil, slog.LevelDebug) { //nolint:staticcheck // there is no context here
		l.log.Debug("raft", slog.String("line", fmt.Sprintf(format, v...)))
	}
}

func (l raftLog) Debug(...any)                     {}
func (l raftLog) Debugf(string, ...any)            {}
func (l raftLog) Info(v ...any)                    { l.line(v...) }
func (l raftLog) Infof(format string, v ...any)    { l.linef(format, v...) }
func (l raftLog) Warning(v ...any)                 { l.line(v...) }
func (l raftLog) Warningf(format string, v ...any) { l.linef(format, v...) }
func (l raftLog) Error(v ...any)                   { l.line(v...) }
func (l raftLog) Errorf(format string, v ...any)   { l.linef(format, v...) }

// Raft calls the Fatal and Panic methods when its log is inconsistent. group.spawn recovers the
// panic and stops the replica.
func (l raftLog) Fatal(v ...any)                 { panic(fmt.Sprint(v...)) }          //nolint:forbidigo // see above
func (l raftLog) Fatalf(format string, v ...any) { panic(fmt.Sprintf(format, v...)) } //nolint:forbidigo // see above
func (l raftLog) Panic(v ...any)                 { panic(fmt.Sprint(v...)) }          //nolint:forbidigo // see above
func (l raftLog) Panicf(format string, v ...any) { panic(fmt.Sprintf(format, v...)) } //nolint:forbidigo // see above
