package taskpool

// DeclareKind adds the tasks of the next kind to the pool. The kinds are numbered from 0.
func (p *Pool) DeclareKind(kind string, names []string) {
	if p.unknown == nil {
		p.unknown = p.Declare("", "")
	}
	tasks := make(map[string]*Task)
	for _, name := range names {
		tasks[name] = p.Declare(kind, name)
	}
	p.byKind = append(p.byKind, tasks)
}

// Find returns a task of a kind. An empty name stands for the kind's only task. All tasks that are unknown
// have one share together.
func (p *Pool) Find(kind int, name string) *Task {
	tasks := p.byKind[kind]
	if task := tasks[name]; task != nil {
		return task
	}
	if name == "" && len(tasks) == 1 {
		for _, only := range tasks {
			return only
		}
	}
	return p.unknown
}

// HasSeveral reports whether a kind has more than one task.
func (p *Pool) HasSeveral(kind int) bool { return len(p.byKind[kind]) > 1 }

// Backlogs returns the tasks whose attempts wait for a slot or for a credit.
func (p *Pool) Backlogs() (all []Backlog) {
	for _, task := range p.tasks {
		if b := p.Backlog(task); b.For > 0 {
			all = append(all, b)
		}
	}
	return all
}
