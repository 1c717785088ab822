"""Runs a script as `python SCRIPT ARGUMENT...` would, in a new child for each byte on standard input.

That is a socket. It is told `ready`, and for each child its status.
"""

import sys

if sys.version_info < (3, 10) or sys.path[0] or sys.implementation.name != "cpython":
    sys.exit()
# Nothing is imported from the working directory: that is the state.
del sys.path[0], sys.argv[0]
import atexit, gc, os

# To import these reads nothing of a state, and starts nothing.
PLAIN = """argparse base64 collections contextlib csv dataclasses datetime enum functools glob gzip hashlib inspect json
logging pathlib pickle pickletools queue random re shutil sqlite3 struct subprocess tempfile threading traceback typing
uuid weakref zlib""".split()


def tell_imports(pipe):
    """Those of the plain modules that the script took; none if it has its own in the place of a standard one."""
    for name in sys.stdlib_module_names & set(sys.modules):
        path = getattr(sys.modules[name], "__file__", None) or os.__file__
        if not path.startswith(os.path.dirname(os.__file__)) or "-packages" in path:
            return
    os.write(pipe, "".join(name + " " for name in PLAIN if name in sys.modules).encode())


def serve():
    """Returns in each child. What the first imports, the others find loaded."""
    imports, wanted = os.pipe(), set()
    os.write(0, b"ready\n")
    while os.read(0, 1):
        # Not between two states, when the places for temporary files are mounted anew.
        while wanted:
            __import__(wanted.pop())
        gc.freeze()
        child = os.fork()
        if child == 0:
            os.setpgid(0, 0)
            if imports:
                atexit.register(tell_imports, imports[1])
            return
        status = os.waitpid(child, 0)[1]
        os.write(0, b"%d\n" % status)
        if imports:
            os.close(imports[1])
            with open(imports[0]) as names:
                imports, wanted = None, set(names.read().split()) & set(PLAIN)
    sys.exit()


if not os.path.isfile(sys.argv[0]):
    sys.exit()
here = os.getcwd()
is_named = os.path.samefile(here, ".")
serve()
# It may have been mounted anew.
if is_named:
    os.chdir(here)
with open(os.devnull) as nothing:
    os.dup2(nothing.fileno(), 0)
sys.stdin = sys.__stdin__ = open(0, encoding=sys.stdin.encoding, errors=sys.stdin.errors, closefd=False)
sys.path.insert(0, os.path.dirname(os.path.realpath(sys.argv[0])))
sys.orig_argv[1:] = sys.argv
main = sys.modules["__main__"] = type(sys)("__main__")
main.__file__, main.__builtins__, main.__cached__ = os.path.join(os.getcwd(), sys.argv[0]), __builtins__, None
main.__loader__ = sys.modules["_frozen_importlib_external"].SourceFileLoader("__main__", main.__file__)
main.__annotations__ = {}
with open(main.__file__, "rb") as source:
    code = compile(source.read(), main.__file__, "exec")
exec(code, vars(main))
