package kind

// Notice tells a grain about trouble with its own messages; see grains.Notice. Its JSON is a stored format.
type Notice struct {
	Name             string `json:",omitempty"`
	Dropped, Failing bool   `json:",omitempty"`
}

// Noticer is a Kind whose grains may take notices.
type Noticer interface {
	// NoticeMethod returns the write method that takes a Notice, or "". It may be called concurrently.
	NoticeMethod() string
}
