# cmake -DNAME=NAME -P embed_ptx.cmake rewrites NAME.ptx for old drivers, and writes NAME_image.h.
#
# nvcc marks its output with its own version of PTX, and an older driver refuses that. The kernels
# need only PTX 7.1, of CUDA 11.1. The assembler refuses any later instruction in a file with that
# mark, so kernel_image.cmake assembles the result. Pragmas are hints, and most are of later versions.
file(READ ${NAME}.ptx ptx)
string(REGEX REPLACE "\n\\.version [0-9.]+" "\n.version 7.1" ptx "${ptx}")
string(REGEX REPLACE "\\.pragma \"[a-z]+_[^\"]*\";" "" ptx "${ptx}")  # all but nounroll
file(WRITE ${NAME}.ptx "${ptx}")
file(WRITE ${NAME}_image.h "static const char terrace_${NAME}_image[] = R\"ptx(${ptx})ptx\";\n")
