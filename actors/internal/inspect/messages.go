package inspect

import (
	"encoding/json"
	"time"
)

// MessageInfo describes a message to callers.
type MessageInfo struct {
	ID string `json:"id"`
	// Status is "waiting", "reminder", "failed", "refused" or "sent". A task may also be "queued",
	// which means that it waits for a slot, or "running". While the grains are paused, "paused"
	// replaces every status except "failed", "refused" and "running".
	Status  string          `json:"status"`
	Method  string          `json:"method"`
	From    string          `json:"from"`
	To      string          `json:"to"`
	Request json.RawMessage `json:"request,omitempty"`
	Name    string          `json:"name,omitempty"`
	SentAt  time.Time       `json:"sent_at"`
	// DueAt is the time at which the message will be sent, or at which its handler will next run.
	DueAt    *time.Time `json:"due_at,omitempty"`
	Failures uint32     `json:"failures,omitempty"`
	Why      string     `json:"why,omitempty"`
	// Schedule is set for a periodic reminder, and Task is set for a task.
	Schedule string    `json:"schedule,omitempty"`
	Task     *TaskInfo `json:"task,omitempty"`
	// Omitted is set in the last element of an incomplete list, and is the number of missing messages.
	Omitted int `json:"omitted,omitempty"`
}

// TaskInfo describes the progress of a task to callers.
type TaskInfo struct {
	// Attempt is the number of the latest attempt, or 0 if the task has not run yet.
	Attempt     uint32 `json:"attempt"`
	MaxAttempts uint32 `json:"max_attempts,omitempty"`
	// Ended is true if only the handler that receives the task's result has yet to run.
	Ended bool `json:"ended,omitempty"`
}
