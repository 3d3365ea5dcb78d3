# Sets TERRACE_HAS_CUDA, and enables the language, where a CUDA toolkit works. Sets TERRACE_NVCC to
# the compiler of the client's kernels: the toolkit's, or for the Python package that of PyPI.
# Without them the CPU twins are built and tested, and gpu tests do not exist.
option(TERRACE_CUDA "Build what needs CUDA when a compiler is found" ON)
include(${CMAKE_CURRENT_LIST_DIR}/kernel_image.cmake)
set(TERRACE_HAS_CUDA OFF)
set(TERRACE_NVCC "")
if(TERRACE_CUDA AND NOT TERRACE_SANITIZE)  # sanitizers and nvcc do not mix
  find_program(TERRACE_TOOLKIT_NVCC nvcc HINTS ENV CUDA_PATH PATHS /usr/local/cuda PATH_SUFFIXES bin)
  if(TERRACE_TOOLKIT_NVCC AND NOT CMAKE_CROSSCOMPILING)  # its libraries are for this CPU
    if(NOT DEFINED CMAKE_CUDA_ARCHITECTURES)
      set(CMAKE_CUDA_ARCHITECTURES 80 90)
    endif()
    if(NOT DEFINED CMAKE_CUDA_COMPILER AND NOT DEFINED ENV{CUDACXX})
      set(ENV{CUDACXX} ${TERRACE_TOOLKIT_NVCC})
    endif()
    include(CheckLanguage)
    check_language(CUDA)
    if(CMAKE_CUDA_COMPILER)
      enable_language(CUDA)
      set(CMAKE_CUDA_STANDARD 17)
      find_package(CUDAToolkit)
      set(TERRACE_HAS_CUDA ${CUDAToolkit_FOUND})
    endif()
  endif()
  if(SKBUILD)  # pip's folder of build requirements is new in each build
    find_program(from_pypi nvcc PATHS ${CMAKE_PREFIX_PATH} PATH_SUFFIXES nvidia/cu13/bin
                 NO_DEFAULT_PATH NO_CACHE)
  endif()
  if(from_pypi)
    set(TERRACE_NVCC ${from_pypi})
  elseif(TERRACE_HAS_CUDA)
    set(TERRACE_NVCC ${CMAKE_CUDA_COMPILER})
  elseif(TERRACE_TOOLKIT_NVCC AND CMAKE_CROSSCOMPILING)  # PTX serves any CPU
    set(TERRACE_NVCC ${TERRACE_TOOLKIT_NVCC})
  elseif(SKBUILD)
    message(FATAL_ERROR "nvcc is missing, which compiles the GPU kernels. Install the build "
            "requirements of pyproject.toml, or give pip the option -Ccmake.define.TERRACE_CUDA=OFF.")
  endif()
endif()
