package grains

// Notice tells a grain about trouble with its own tasks, reminders and messages, for which no other handler runs.
//
// Audience: libraries.
type Notice struct {
	// Name is the name that was set with [Named], if any.
	Name string `json:",omitempty"`
	// Dropped is set if an operator has dropped it from the grain's inbox.
	Dropped bool `json:",omitempty"`
	// Failing is set at every fourth failure of a task, and once if the program no longer has the task.
	Failing bool `json:",omitempty"`
}

func (Notice) isNotice() {}

// OnNotice is like [OnWrite], for an internal method to which the node also sends the grain's notices. The
// request is a [Notice], or embeds one. A kind can have one such method.
//
// Audience: libraries.
func OnNotice[S any, Q interface{ isNotice() }](m WriteMethod[Q, struct{}], handle func(state *S, t *Turn, in Q) (struct{}, error)) Part[S] {
	p := OnWrite(m, handle).Internal()
	p.part.site, p.part.notices = caller(), true
	return p
}

// NoticeMethod implements kind.Noticer.
func (m *machine) NoticeMethod() string { return m.noticeMethod }
