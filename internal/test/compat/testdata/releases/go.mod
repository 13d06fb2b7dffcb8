// This file keeps the recordings out of the module that programs download, because a module's zip file
// omits nested modules. scripts/breaking.sh hides it to compile the recorded code as a part of Quern.
module recordings
