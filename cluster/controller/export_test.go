package controller

// AlwaysLarge makes the controller treat its cluster as large, whatever the number of nodes. Call
// it before Start.
func (ctl *Controller) AlwaysLarge() { ctl.largeFrom = 0 }
