// Package job runs a program as a shell runs a job, so that it can be terminated together with all
// processes that it starts.
//
// The program leads its own process group, so a signal to the group also reaches the program's
// descendants. A job has ended only when the group is empty, even if the program itself exited
// earlier. Processes that leave the group (through setsid, or as jobs of an interactive shell)
// cannot be signaled.
//
// If the current process is in the foreground of the terminal on its standard input, and is not
// part of a pipeline, the job's group becomes the foreground group. The terminal's input and
// signals then go to the job's group, and not to the current process. When the program is
// stopped, for example by Ctrl-Z, the caller is notified so that the caller can stop the current
// process too. The shell that started the current process regains control only when that process
// stops.
//
// If the job's group is not the foreground group, the terminal would stop the current process but
// not the job. The stop signal is therefore caught and reported to the caller, which can then stop
// the job before it stops the current process.
//
// On Linux the program is killed when the current process dies for any reason, but the program's
// descendants are not killed. The current process reaps the orphans of the group.
//
// OnStop is independent of jobs. That function notifies the current process of requests to shut
// down.
package job

import "errors"

// ErrUnsupported is returned by Start on systems without process groups.
var ErrUnsupported = errors.New("job: this system has no process groups")
