package workflow

import "testing"

func TestStoredTextsDoNotChange(t *testing.T) {
	t.Parallel()
	for got, want := range map[string]string{
		faultOfErasure().Message:                        "the run was erased",
		(&address{Kind: "Jobs", Key: "a"}).withdrawal(): "canceled by Jobs/a",
	} {
		if got != want {
			t.Errorf("got %q, but earlier releases write and read %q", got, want)
		}
	}
}
