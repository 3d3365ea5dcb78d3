# The program gpu_check. tools/gpu-check builds it as a separate project, which needs only nvcc and a
# C++ compiler.
cmake_minimum_required(VERSION 3.22)
if(CMAKE_SOURCE_DIR STREQUAL CMAKE_CURRENT_SOURCE_DIR)
  if(NOT DEFINED CMAKE_CUDA_ARCHITECTURES)
    set(CMAKE_CUDA_ARCHITECTURES 80 90)
  endif()
  project(terrace_gpu_check LANGUAGES CXX CUDA)
  set(CMAKE_CXX_STANDARD 20)
  set(CMAKE_CUDA_STANDARD 17)
  if(NOT CMAKE_BUILD_TYPE)
    set(CMAKE_BUILD_TYPE Release)
  endif()
endif()
find_package(CUDAToolkit REQUIRED)
add_executable(gpu_check main.cc accelerator_check.cc check.cc copy_measure.cc layer_kv_check.cc paged_check.cc
  registration_check.cc ../accelerator_contract.cc ../cuda_accelerator.cc ../host_registration.cc ../paged_copy.cc ../paged_copy.cu
  ../recompute/layer_kv.cc ../recompute/layer_kv_on_device.cu ../cuda_driver.cc ../cuda_gpu.cc)
target_include_directories(gpu_check PRIVATE ../..)
target_link_libraries(gpu_check PRIVATE CUDA::cudart_static CUDA::cublas ${CMAKE_DL_LIBS})
target_compile_options(gpu_check PRIVATE
  $<$<COMPILE_LANGUAGE:CXX>:-Wall -Wextra -Wconversion -Wshadow $<$<BOOL:${TERRACE_WERROR}>:-Werror>>)
