// The part of uPlot that the console uses. Its page loads the library as a script.
declare class uPlot {
  constructor(options: object, data: unknown[][], parent: HTMLElement);
  setSize(size: { width: number; height: number }): void;
}
