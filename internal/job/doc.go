// Package job runs a program as a shell runs a job, so that it can be terminated together with all
// processes that it starts.
//
// The program leads its own process group, so a signal to the group also reaches its descendants.
// A job has ended only when the group is empty, even if the program itself exited earlier.
// Processes that leave the group (through setsid, or as jobs of an interactive shell) are out of
// reach.
//
// If this process is in the foreground of the terminal on its standard input, and is not part of a
// pipeline, the group becomes the foreground group. The group then reads the terminal and receives
// the terminal's signals instead of this process. When the program is stopped, for example by
// Ctrl-Z, the caller is notified so that it can stop this process too. The shell that started this
// process expects that.
//
// In all other cases the terminal would stop this process but not the group. The stop signal is
// therefore caught and reported to the caller, which can then stop the group before this process.
//
// On Linux the program is killed when this process dies for any reason, but its descendants are
// not. This process reaps the orphans of the group.
//
// OnStop is independent of jobs. It notifies the current process of requests to shut down.
package job

import "errors"

// ErrUnsupported is returned by Start on systems without process groups.
var ErrUnsupported = errors.New("job: this system has no process groups")
